//! `kayak admin take-over`, interrupted at every point and run again.

use kayak_core::base::names::INVITATION_KEY;
use kayak_core::base::paths::NODE_CONFIG;
use kayak_core::render::assets::{Assets, CLUSTER_FILE};
use kayak_core::render::invitation::invitation_id;
use kayak_engine::driver::FileContent;
use kayak_engine::operations::take_over::{lost_managers, take_over};
use kayak_engine::store::asset_dir::Write;
use serde_json::json;

use crate::converged::OwnersFields;
use crate::machine::{Ending, Machine, UpRequest};
use crate::objects::Path;
use crate::sim::Fault;

const FIRST: &str = "attic";

fn joinable() -> UpRequest {
    UpRequest {
        config: "join: true\nnetwork: { mode: host, interface: tun0 }".into(),
        ..UpRequest::default()
    }
}

/// Returns a cluster that [`FIRST`] manages, whose kubelet has last reported `ready`, and the assets of the takeover.
async fn managed_by_another(ready: &str) -> (Machine, Assets) {
    let machine = Machine::running(&joinable()).await;
    let (assets, [node, records, _]) = (machine.render(&joinable()).0, machine.add_controller(FIRST));
    let invitation = json!({ "controllers": [{ "name": FIRST }] }).to_string();
    machine.sim.change(|world| {
        world.other_members.insert(FIRST.into());
        let own = world.node.as_mut().unwrap();
        own.files.insert(NODE_CONFIG.into(), FileContent::private("joined"));
        let key = Path::keys(&["data", INVITATION_KEY]);
        own.etcd.change(&invitation_id(), |it| it.update("first", key, Some(json!(invitation))));
        // A first machine has not joined.
        own.etcd.objects.get_mut(&records).unwrap().update("agent", Path::keys(&["data", FIRST]), None);
        own.etcd
            .objects
            .get_mut(&node)
            .unwrap()
            .set_status(json!({ "conditions": [{ "type": "Ready", "status": ready }] }));
    });
    Write { path: CLUSTER_FILE.into(), content: None }.carry_out(&machine.kept()).unwrap();
    (machine, assets)
}

async fn run(machine: &mut Machine, assets: &Assets, fault: Option<(usize, Fault)>) -> Ending {
    let operation = async |machine: &Machine| {
        machine
            .execute(assets.clone(), async |it| take_over(it, &lost_managers(it.cluster).await?).await)
            .await
    };
    machine.operate(fault, operation).await
}

#[tokio::test(start_paused = true)]
async fn lost_first_machine_is_replaced_wherever_killed() {
    let (start, assets) = managed_by_another("Unknown").await;
    for point in 0.. {
        let mut machine = start.copy();
        let ending = run(&mut machine, &assets, Some((point, Fault::Kill))).await;
        assert_eq!(run(&mut machine, &assets, None).await, Ending::Done, "interrupted {:#?}", machine.cuts);
        machine.assert_converged(&joinable(), &OwnersFields::new()).await;
        let objects = machine
            .sim
            .etcd(|etcd| etcd.objects.values().map(|it| it.whole().to_string()).collect::<String>());
        assert!(
            !objects.contains(FIRST) && machine.sim.world().other_members.is_empty(),
            "interrupted {:#?}",
            machine.cuts
        );
        if ending == Ending::Done {
            return assert!(point > 15, "only {point} points");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn first_machine_that_is_alive_stays() {
    let (mut machine, assets) = managed_by_another("True").await;
    let ending = run(&mut machine, &assets, None).await;
    assert!(matches!(&ending, Ending::Failed(why) if why.contains("which is alive")), "{ending:?}");
    assert_eq!(machine.sim.passed(), 0, "nothing was changed");
}
