//! Plans of the operations besides `up` and `recover`.

use kayak_core::plan::{Check, Plan, Reboot, Step, Violation, lint};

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
