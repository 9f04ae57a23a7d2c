//! The plans that only `kayak resume` makes, interrupted at every point and run again.

use kayak_core::base::paths::{MANIFEST_DIR, SECRETS_DIR};
use kayak_core::pki::KeyStore;
use kayak_core::render::assets::{Assets, Content};
use kayak_engine::operations::resume;
use kayak_engine::store::asset_dir;
use kayak_engine::store::keystore::server_names;

use crate::machine::{Ending, Machine, UpRequest};
use crate::sim::Fault;
use crate::world::World;

fn runs(machine: &Machine) -> bool {
    machine.sim.world().node.as_ref().unwrap().running.is_some()
}

#[tokio::test(start_paused = true)]
async fn stopped_node_starts_from_its_disk_wherever_killed() {
    let start = Machine::running(&UpRequest::default()).await;
    let resume =
        async |it: &Machine| it.execute(it.render(&UpRequest::default()).0, resume::start_reachable).await;
    assert!(!resume(&start).await.unwrap(), "no node was stopped");
    start.sim.change(World::stop);
    for point in 0.. {
        let mut machine = start.copy();
        let ending = machine.operate(Some((point, Fault::Kill)), resume).await;
        assert_eq!(machine.operate(None, resume).await, Ending::Done);
        assert!(runs(&machine) && machine.sim.world().starts == 2, "interrupted {:#?}", machine.cuts);
        if ending == Ending::Done {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn member_gets_its_new_address_only_while_stopped_wherever_killed() {
    let on = |interface: &str| UpRequest {
        config: format!("network: {{ mode: host, interface: {interface} }}"),
        ..UpRequest::default()
    };
    let start = Machine::running(&on("tun0")).await;
    let move_member = async |machine: &Machine| {
        let mut moved = machine.render(&on("tun1")).0;
        let keys = keys_of(&moved);
        moved.files.retain(|path, _| !path.starts_with("nodes/"));
        machine.execute(moved, async |it| resume::move_member(it, &keys).await).await
    };
    let member = |machine: &Machine| {
        let world = machine.sim.world();
        [format!("{MANIFEST_DIR}/etcd.yaml"), format!("{SECRETS_DIR}/etcd/peer.crt")].map(|path| {
            String::from_utf8(world.node.as_ref().unwrap().read(path.as_ref()).unwrap().into()).unwrap()
        })
    };
    for point in 0.. {
        let mut machine = start.copy();
        let ending = machine.operate(Some((point, Fault::Kill)), move_member).await;
        assert!(member(&machine) == member(&start) || !runs(&machine), "interrupted {:#?}", machine.cuts);
        assert_eq!(machine.operate(None, move_member).await, Ending::Done);
        let [manifest, certificate] = member(&machine);
        assert!(manifest.contains("//10.9.0.1:2380") && !manifest.contains("10.8.0.1"), "{manifest}");
        assert!(server_names(&certificate).iter().any(|name| name.contains("10.9.0.1")));
        assert!(machine.assets() == start.assets(), "the move would not be found again");
        if ending == Ending::Done {
            return assert!(point > 8, "only {point} points");
        }
    }
}

fn keys_of(assets: &Assets) -> KeyStore {
    let texts = assets.files.iter().filter_map(|(path, content)| match content {
        Content::File(text) => {
            Some((path.strip_prefix("tls/")?.into(), String::from_utf8_lossy(text).into()))
        }
        Content::Link(_) => None,
    });
    asset_dir::keys_of(texts.collect())
}
