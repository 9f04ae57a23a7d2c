//! Plans of the operations besides `up` and `recover`.

use kayak_core::pki::RotationStep;
use kayak_core::plan::{Check, ContainerState, PhaseId, Plan, Reboot, Recover, Step, Violation, lint};

use crate::fleet::{Fleet, steps};

fn rebooting(yaml: &str, node: &str, drains: bool) -> Fleet {
    let mut fleet = Fleet::healthy(yaml);
    fleet.named.reboot = Some(Reboot { node: node.into(), drains });
    fleet
}

fn without(mut plan: Plan, is_dropped: impl Fn(&Step) -> bool) -> Plan {
    plan.phases.iter_mut().for_each(|phase| phase.steps.retain(|step| !is_dropped(step)));
    plan
}

#[test]
fn reboot_drains_restarts_and_uncordons_one_node() {
    let node = || "worker-0".to_owned();
    let all =
        [Step::Drain, Step::StopNode, Step::CreateNode, Step::StartNode, Step::Uncordon].map(|it| it(node()));
    let fleet = rebooting("workers: 1", "worker-0", true);
    let plan = fleet.plan();
    assert!(plan.steps().eq(&all), "{plan}");
    assert!(plan.phases.last().unwrap().gate.contains(&Check::PodsRestarted(node())), "{plan}");
    assert!(steps(&rebooting("workers: 1", "worker-0", false).plan()).into_iter().eq(&all[1..4]));

    let cordoned = without(plan, |step| matches!(step, Step::Uncordon(_)));
    assert_eq!(lint(&cordoned, &fleet.seen), [Violation::NodeStaysCordoned { node: node() }]);
}

#[test]
fn reboot_of_one_of_two_controllers_is_refused() {
    let two = rebooting("controllers: 2", "controller-1", true);
    assert!(matches!(lint(&two.unchecked_plan(), &two.seen)[..], [Violation::LosesQuorum { .. }]));
    let plan = rebooting("controllers: 3", "controller-1", true).plan();
    assert!(plan.phases[0].gate.contains(&Check::Member("controller-1".into())), "{plan}");
}

/// Breaks a valid plan in one way after another.
#[test]
fn lint_finds_each_violation_of_a_restore() {
    let mut fleet = Fleet::healthy("workers: 1");
    let nodes = ["controller-0", "worker-0", "worker-1"].map(str::to_owned);
    let archives = [("worker-1".into(), "worker-1.tar".into())].into();
    fleet.named.recover = Some(Recover::of_backup(&fleet.assets.cluster, &nodes, "a.db".into(), &archives));
    let worker = || "worker-0".to_owned();
    let bind = Step::MoveVolumes { from: "worker-1".into(), to: worker() };
    assert_eq!(
        fleet.plan().phases.last().unwrap().steps,
        [bind, Step::CheckVolumes(worker()), Step::CreateVolumes]
    );

    let found = |plan: Plan| lint(&plan, &fleet.seen).iter().map(ToString::to_string).collect::<String>();
    let running = without(fleet.plan(), |step| *step == Step::StopNode(worker()));
    assert_eq!(found(running), "replaces the data of `worker-0` while it runs");
    let unchecked = without(fleet.plan(), |step| matches!(step, Step::CheckVolumes(_)));
    assert!(found(unchecked).ends_with("first has to check that `worker-0` has unpacked its volumes"));
    let mut late = fleet.plan();
    let steps = &mut late.phases[0].steps;
    let copy = steps.remove(steps.iter().position(|step| matches!(step, Step::GiveVolumes { .. })).unwrap());
    steps.push(copy);
    assert!(found(late).ends_with("first has to copy volumes to `worker-0`"));
}

#[test]
fn demotion_needs_an_api_and_leaves_a_majority() {
    let mut fleet = Fleet::healthy("workers: 1");
    fleet.node("worker-0").member = true;
    let plan = Plan::of(PhaseId::Rollout, [Step::Demote("worker-0".into())]);
    assert_eq!(lint(&plan, &fleet.seen), []);
    fleet.node("controller-0").container = ContainerState::Stopped;
    assert!(matches!(lint(&plan, &fleet.seen)[..], [Violation::LosesQuorum { .. }]));
    assert_eq!(lint(&plan, &Fleet::absent("").seen), [Violation::AppliesWithoutApi]);
}

#[test]
fn lint_finds_each_violation_of_a_rotation() {
    let mut fleet = Fleet::healthy("");
    fleet.seen.assets.stale = vec!["tls/encryption.key".into()];
    fleet.named.rotation = Some(RotationStep::Drop);
    let found = |plan: Plan| lint(&plan, &fleet.seen).iter().map(ToString::to_string).collect::<String>();
    let not_encrypted = without(fleet.plan(), |step| *step == Step::EncryptSecrets);
    assert!(found(not_encrypted).ends_with("first has to encrypt all Secrets with the new key"));
    let mut reversed = fleet.plan();
    reversed.phases[0].steps.rotate_left(1);
    assert!(found(reversed).ends_with("first has to record that keys are being replaced"));
    let mut early = fleet.plan();
    early.phases.reverse();
    assert!(found(early).starts_with("would record that the cluster has the keys"));
}

#[test]
fn lint_allows_only_one_order_of_a_takeover() {
    let (seen, lost) = (Fleet::healthy("").seen, || "attic".to_owned());
    let assets = Step::WriteAssets { issue: Vec::new(), paths: Vec::new() };
    let steps = [Step::RemoveMember(lost()), Step::ForgetNode(lost()), Step::TakeOver, assets];
    assert_eq!(lint(&Plan::of(PhaseId::Remove, steps.clone()), &seen), []);
    for at in 1..steps.len() {
        let mut swapped = steps.clone();
        swapped.swap(at - 1, at);
        let found = lint(&Plan::of(PhaseId::Remove, swapped), &seen);
        assert!(matches!(found[..], [Violation::TooEarly { .. }]), "{at}: {found:?}");
    }
}
