//! `kayak recover` with data for etcd, interrupted anywhere and run again.

use kayak_core::base::paths::REPORTED_CONTROLLERS;
use kayak_core::object::ObjectId;
use kayak_core::plan::{EtcdData, Named, Recover};
use kayak_engine::driver::FileContent;
use kayak_engine::operations::recover;
use serde_json::json;

use crate::converged::OwnersFields;
use crate::machine::{Ending, Machine, UpRequest};
use crate::objects::{Key, Path};
use crate::sim::{Fault, every_point, points};
use crate::world::World;

fn with_data(data: EtcdData) -> UpRequest {
    let recover = Recover { etcd: Some(data), ..Recover::default() };
    UpRequest { named: Named { recover: Some(recover), ..Named::default() }, ..UpRequest::default() }
}

/// Interrupts the recovery. Returns the ends, which have converged.
async fn completed_wherever_killed(start: &Machine, data: EtcdData) -> Vec<Machine> {
    let restores = matches!(data, EtcdData::File(_));
    let (recover, up, mut ends) = (with_data(data), UpRequest::default(), Vec::new());
    for point in points() {
        let mut machine = start.copy();
        let is_done = machine.run(&recover, Some((point, Fault::Kill))).await == Ending::Done;
        if !is_done {
            // Once the last member serves, `kayak recover --lost` is refused, and `kayak up` does the rest. A node that was
            // started decides that in a moment.
            machine.wait(2).await;
            let is_due = restores || machine.sim.world().lost_majority;
            let again = if is_due { &recover } else { &up };
            assert_eq!(machine.run(again, None).await, Ending::Done, "interrupted {:#?}", machine.cuts);
        }
        machine.assert_converged(&up, &OwnersFields::new()).await;
        ends.push(machine);
        if is_done {
            break;
        }
    }
    assert!(ends.len() > 1);
    ends
}

fn has_later(machine: &Machine) -> bool {
    machine.sim.etcd(|etcd| etcd.objects.contains_key(&Key::of(&later())))
}

/// An object that was created after the snapshot.
fn later() -> ObjectId {
    ObjectId::new("v1", "ConfigMap", Some("kube-system"), "later")
}

async fn up() -> Machine {
    let mut machine = Machine::new(World::default());
    assert_eq!(machine.run(&UpRequest::default(), None).await, Ending::Done);
    machine.sim.change(|world| world.snapshot = world.node.as_ref().unwrap().etcd.clone());
    let word = Path::keys(&["data", "word"]);
    machine.sim.change_etcd(|etcd| etcd.change(&later(), |it| it.update("kubectl", word, Some(json!("x")))));
    machine
}

#[tokio::test(start_paused = true)]
async fn snapshot_replaces_the_data_of_a_running_cluster() {
    let start = up().await;
    assert!(has_later(&start));
    let ends = completed_wherever_killed(&start, EtcdData::File("/dev/null".into())).await;
    assert!(!ends.iter().any(has_later));
}

/// The other controllers were on other machines.
#[tokio::test(start_paused = true)]
async fn last_controller_continues_with_its_data() {
    let start = up().await;
    start.sim.change(|world| {
        world.lost_majority = true;
        world.stop();
    });
    let ends = completed_wherever_killed(&start, EtcdData::Member("controller-0".into())).await;
    assert!(ends.iter().all(has_later));
}

/// Its machine could otherwise return with the certificate of its kubelet.
#[tokio::test(start_paused = true)]
async fn lost_controller_that_had_joined_is_forgotten_wherever_killed() {
    let start = up().await;
    let keys = start.add_controller("attic");
    start.sim.change(|world| {
        let known = FileContent::private(json!({ "attic": "192.0.2.12:6443" }).to_string());
        world.node.as_mut().unwrap().files.insert(REPORTED_CONTROLLERS.into(), known);
        world.lost_majority = true;
        world.stop();
    });
    let recover = async |machine: &Machine| {
        let cluster = machine.handle(machine.render(&UpRequest::default()).0);
        let recover = Some(recover::without(&cluster, &["attic".into()], Vec::new()).await?);
        machine.up(&UpRequest { named: Named { recover, ..Named::default() }, ..UpRequest::default() }).await
    };
    for point in every_point(32) {
        let mut machine = start.copy();
        let is_done = machine.operate(Some((point, Fault::Kill)), recover).await == Ending::Done;
        if !is_done {
            assert_eq!(machine.operate(None, recover).await, Ending::Done, "interrupted {:#?}", machine.cuts);
        }
        assert!(has_later(&machine) && machine.plan(&UpRequest::default()).await.1.is_empty());
        let left: Vec<_> = keys.iter().filter_map(|key| machine.get(key)).collect();
        assert!(!json!(left).to_string().contains("attic"), "interrupted {:#?}: {left:?}", machine.cuts);
        if is_done {
            break;
        }
    }
}
