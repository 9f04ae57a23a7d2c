//! `kayak node reboot`, interrupted anywhere and continued.

use kayak_core::plan::node_id;
use kayak_engine::driver::Cause;
use kayak_engine::operations::reboot::Series;
use serde_json::json;

use crate::converged::OwnersFields;
use crate::machine::{Ending, Machine, UpRequest};
use crate::objects::Key;
use crate::sim::{Fault, every_point, points};

const NODE: &str = "controller-0";

async fn reboot(machine: &Machine, nodes: &[&str], drains: bool) -> Result<bool, Cause> {
    let file = &machine.kept().with_file_name("reboot.json");
    let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    let cluster = machine.handle(machine.render(&UpRequest::default()).0);
    let reconcile = async |named| machine.up(&UpRequest { named, ..UpRequest::default() }).await;
    Series { file, nodes: &nodes, all: false, drains }.run(&cluster, reconcile).await
}

/// Returns a cluster with checkpoints, and a pod of the user.
async fn with_pod() -> (Machine, Key) {
    let machine = Machine::running(&UpRequest::default()).await;
    machine.sim.change(|world| world.has_checkpoints = true);
    let owner = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "1", "controller": true });
    let pod = machine.create(&json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": "db-0", "namespace": "default", "uid": "2", "ownerReferences": [owner] },
        "spec": { "nodeName": NODE, "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }] },
    }));
    (machine, pod)
}

fn add_other_node(machine: &Machine) {
    machine.create(&json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "attic" } }));
}

fn is_cordoned(machine: &Machine) -> bool {
    machine.get(&Key::of(&node_id(NODE))).unwrap()["spec"]["unschedulable"] == true
}

fn has_rebooted(machine: &Machine) -> bool {
    machine.sim.world().starts > 1
}

/// Interrupts the reboot, checks the state with `meanwhile`, and continues the series.
async fn completes_wherever_killed(
    start: &Machine,
    points: impl Iterator<Item = usize>,
    meanwhile: impl Fn(&Machine),
) {
    for point in points {
        let mut machine = start.copy();
        let ending =
            machine.operate(Some((point, Fault::Kill)), async |it| reboot(it, &[NODE], true).await).await;
        meanwhile(&machine);
        if ending != Ending::Done {
            let again = machine.operate(None, async |it| reboot(it, &[], true).await).await;
            assert_eq!(again, Ending::Done, "interrupted {:#?}", machine.cuts);
        }
        machine.assert_converged(&UpRequest::default(), &OwnersFields::new()).await;
        assert!(has_rebooted(&machine) && !is_cordoned(&machine), "interrupted {:#?}", machine.cuts);
        assert!(!machine.kept().with_file_name("reboot.json").exists());
        if ending == Ending::Done {
            return assert!(point > 20, "only {point} points");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_stops_only_when_it_is_drained_and_ends_uncordoned() {
    let (start, pod) = with_pod().await;
    add_other_node(&start);
    completes_wherever_killed(&start, every_point(20), |machine| {
        let has_stopped = has_rebooted(machine) || !machine.sim.world().api_answers();
        assert!(!has_stopped || machine.get(&pod).is_none(), "interrupted {:#?}", machine.cuts);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn only_node_keeps_its_pods_with_and_without_checkpoints() {
    let (start, pod) = with_pod().await;
    for has_checkpoints in [true, false] {
        start.sim.change(|world| world.has_checkpoints = has_checkpoints);
        let keeps_pod = |machine: &Machine| assert!(machine.get(&pod).is_some() && !is_cordoned(machine));
        completes_wherever_killed(&start, points(), keeps_pod).await;
    }
}

#[tokio::test(start_paused = true)]
async fn disruption_budget_blocks_the_reboot_unless_the_pod_cannot_move_or_the_drain_is_skipped() {
    let (mut blocked, pod) = with_pod().await;
    add_other_node(&blocked);
    blocked.sim.change(|world| world.refuses_evictions = true);
    let ending = blocked.operate(None, async |it| reboot(it, &[NODE], true).await).await;
    assert!(
        matches!(&ending, Ending::Failed(why) if why.contains("db-0: the budget forbids it")),
        "{ending:?}"
    );
    assert!(!has_rebooted(&blocked) && is_cordoned(&blocked));

    let with_volume = blocked.copy();
    with_volume.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "pvc-1" },
        "spec": { "local": { "path": "/var/volumes/db" }, "claimRef": { "namespace": "default", "name": "data" } },
    }));
    for (mut machine, drains) in [(with_volume, true), (blocked, false)] {
        assert_eq!(machine.operate(None, async |it| reboot(it, &[NODE], drains).await).await, Ending::Done);
        assert!(has_rebooted(&machine) && !is_cordoned(&machine) && machine.get(&pod).is_some());
    }
}
