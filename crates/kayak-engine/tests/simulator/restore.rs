//! `kayak restore`: interrupted anywhere and run again, and on a disk that its data do not fit on.

use kayak_core::base::names::CONTROLLERS_CONFIG_MAP;
use kayak_core::base::paths::{ETCD_ORDER_FILE, ETCD_SNAPSHOT_FILE, GIVEN_VOLUMES_DIR};
use kayak_core::object::ObjectId;
use kayak_core::plan::{Recover, node_id};
use kayak_engine::operations::restore;
use serde_json::json;

use crate::converged::OwnersFields;
use crate::life::VOLUME;
use crate::machine::{Ending, Machine, UpRequest};
use crate::objects::{Key, Path};
use crate::sim::{Fault, every_last_point};

/// A volume that the backup has no data of.
const LOST: &str = "/var/volumes/lost";

/// A cluster with one node, and the backup of a cluster with a worker that had two volumes.
struct Saved {
    machine: Machine,
    volumes: [Key; 2],
    /// An object that the backup lacks.
    later: Key,
}

impl Saved {
    async fn new() -> Self {
        let machine = Machine::running(&UpRequest::default()).await;
        let present = machine.sim.etcd(Clone::clone);
        machine.create(&json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "worker-0" } }));
        let volumes = [("db", VOLUME), ("lost", LOST)].map(|(name, path)| {
            let terms = json!([{ "matchExpressions": [{ "values": ["worker-0"] }] }]);
            machine.create(&json!({
                "apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": { "name": name, "annotations": { "local.path.provisioner/selected-node": "worker-0" } },
                "spec": {
                    "local": { "path": path }, "claimRef": { "namespace": "default", "name": name },
                    "nodeAffinity": { "required": { "nodeSelectorTerms": terms } },
                },
            }))
        });
        machine.sim.change(|world| {
            let node = world.node.as_mut().unwrap();
            world.snapshot = std::mem::replace(&mut node.etcd, present);
            node.volumes.insert(VOLUME.into(), "present".into());
        });
        let later = machine
            .create(&json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "later" } }));
        Self { machine, volumes, later }
    }

    fn restore(&self, archive: &str) -> UpRequest {
        let cluster = self.machine.render(&UpRequest::default()).0.cluster;
        let nodes = ["controller-0", "worker-0"].map(str::to_owned);
        let archives = [("worker-0".into(), archive.into())].into();
        let named = restore::named(Recover::of_backup(&cluster, &nodes, "snapshot.db".into(), &archives));
        UpRequest { named, ..UpRequest::default() }
    }
}

fn volume(machine: &Machine, path: &str) -> Option<String> {
    machine.sim.world().node.as_ref().unwrap().volumes.get(path).cloned()
}

#[tokio::test(start_paused = true)]
async fn objects_and_volumes_of_a_former_node_are_restored_wherever_killed() {
    let saved = Saved::new().await;
    let (restore, mut whole) = (saved.restore("worker-0.tar"), saved.machine.copy());
    assert_eq!(whole.run(&restore, None).await, Ending::Done);
    for point in (0..24).chain(every_last_point(18, whole.sim.passed())) {
        let mut machine = saved.machine.copy();
        machine.run(&restore, Some((point, Fault::Kill))).await;
        assert_eq!(machine.run(&restore, None).await, Ending::Done, "interrupted {:#?}", machine.cuts);
        machine.assert_converged(&UpRequest::default(), &OwnersFields::new()).await;
        let gone = [&saved.later, &Key::of(&node_id("worker-0"))].map(|key| machine.get(key));
        assert_eq!(gone, [None, None], "interrupted {:#?}", machine.cuts);
        for key in &saved.volumes {
            assert!(
                !machine.get(key).unwrap().to_string().contains("worker-0"),
                "interrupted {:#?}",
                machine.cuts
            );
        }
        let contents = [VOLUME, LOST].map(|path| volume(&machine, path).unwrap());
        assert_eq!(contents, ["worker-0.tar", ""], "interrupted {:#?}", machine.cuts);
    }
}

/// The disk is full at the images, at the snapshot, at the images again, and at the volumes.
#[tokio::test(start_paused = true)]
async fn failed_copy_is_cleaned_up_and_etcd_continues_with_its_data() {
    let saved = Saved::new().await;
    for room in 0..4 {
        let mut machine = saved.machine.copy();
        machine.sim.change(|world| world.room = Some(room));
        let ending = machine.run(&saved.restore("worker-0.tar"), None).await;
        assert!(
            matches!(&ending, Ending::Failed(why) if why.contains("no space left")),
            "{room}: {ending:?}"
        );
        {
            let world = machine.sim.world();
            let node = world.node.as_ref().unwrap();
            assert!(node.running.is_some(), "{room}: the node stays stopped");
            let archive = format!("{GIVEN_VOLUMES_DIR}/worker-0.tar");
            for path in [ETCD_ORDER_FILE, ETCD_SNAPSHOT_FILE, &archive] {
                assert!(node.read(path.into()).is_none_or(<[u8]>::is_empty), "{room}: `{path}` is left");
            }
        }
        machine.sim.change(|world| world.has_checkpoints = true);
        machine.wait(20).await;
        assert!(machine.sim.world().api_answers() && machine.get(&saved.later).is_some(), "{room}");
        assert_eq!(volume(&machine, VOLUME).unwrap(), "present", "{room}");
    }
}

/// The order of the interrupted restore needs its snapshot.
#[tokio::test(start_paused = true)]
async fn failed_copy_after_an_interrupted_restore_lets_etcd_start() {
    let saved = Saved::new().await;
    let (restore, mut orders) = (saved.restore("worker-0.tar"), 0);
    for point in 0..30 {
        let mut machine = saved.machine.copy();
        machine.run(&restore, Some((point, Fault::Kill))).await;
        orders +=
            usize::from(machine.sim.world().node.as_ref().unwrap().read(ETCD_ORDER_FILE.into()).is_some());
        machine.sim.change(|world| world.room = Some(1));
        assert!(matches!(machine.run(&restore, None).await, Ending::Failed(_)));
        machine.sim.change(|world| (world.room, world.has_checkpoints) = (None, true));
        assert_eq!(
            machine.run(&UpRequest::default(), None).await,
            Ending::Done,
            "interrupted {:#?}",
            machine.cuts
        );
    }
    assert!(orders > 0);
}

#[tokio::test(start_paused = true)]
async fn no_empty_volume_replaces_those_of_a_damaged_archive() {
    let saved = Saved::new().await;
    let mut machine = saved.machine.copy();
    let ending = machine.run(&saved.restore("damaged.tar"), None).await;
    assert!(
        matches!(&ending, Ending::Failed(why) if why.contains("only the objects are restored")),
        "{ending:?}"
    );
    assert!(machine.sim.world().api_answers());
    assert_eq!([VOLUME, LOST].map(|path| volume(&machine, path)), [Some("present".into()), None]);
}

#[tokio::test(start_paused = true)]
async fn promoted_controller_is_demoted_wherever_killed() {
    let start = Machine::running(&UpRequest::default()).await;
    let label = "node-role.kubernetes.io/control-plane";
    let node = start.create(&json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "attic", "labels": { label: "" } } }));
    let list = ObjectId::in_system("v1", "ConfigMap", CONTROLLERS_CONFIG_MAP);
    let listed = |machine: &Machine, value| {
        let entry = Path::keys(&["data", "attic"]);
        machine.sim.change_etcd(|etcd| etcd.change(&list, |it| it.update("agent", entry, value)));
    };
    listed(&start, Some(json!("192.0.2.12:6443")));
    let demote = async |machine: &Machine| {
        let (assets, nodes) = (machine.render(&UpRequest::default()).0, ["attic".to_owned()]);
        let agent = async {
            while machine.get(&node).unwrap()["metadata"]["labels"][label].is_string() {
                machine.wait(1).await;
            }
            machine.wait(3).await;
            listed(machine, None);
            std::future::pending().await
        };
        tokio::select! {
            done = machine.execute(assets, async |it| restore::demote(it, &nodes).await) => done,
            never = agent => never,
        }
    };
    for point in 0..5 {
        let mut machine = start.copy();
        machine.operate(Some((point, Fault::Kill)), demote).await;
        assert_eq!(machine.operate(None, demote).await, Ending::Done, "interrupted {:#?}", machine.cuts);
        assert!(machine.get(&Key::of(&list)).unwrap()["data"]["attic"].is_null());
    }
}
