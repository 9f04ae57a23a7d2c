//! Changes every setting of a running cluster once.

use kayak_core::config::{EFFECTS, Effect};

use crate::machine::{Ending, Machine, UpRequest};
use crate::settings_table::CHANGES;
use crate::world::World;

/// These need several nodes, or patches of shared lists; the tests of the planner have them.
const SKIPPED: [&str; 7] = [
    "controllers",
    "workers",
    "controllersRunPods",
    "machines[]",
    "nodes[].name",
    "nodes[].mayControl",
    "nodes[].taints[]",
];

fn up(config: &str) -> UpRequest {
    UpRequest { config: config.to_owned(), ..UpRequest::default() }
}

async fn running(config: &str) -> Machine {
    let mut machine = Machine::new(World::default());
    assert_eq!(machine.run(&up(config), None).await, Ending::Done);
    machine
}

#[tokio::test(start_paused = true)]
async fn every_setting_takes_effect_or_is_refused() {
    let default = running("").await;
    for (setting, before, after) in CHANGES.iter().filter(|(setting, ..)| !SKIPPED.contains(setting)) {
        let mut machine = if before.is_empty() { default.copy() } else { running(before).await };
        let ending = machine.run(&up(after), None).await;
        let is_refused =
            |(name, effect): &(&str, Effect)| name == setting && matches!(effect, Effect::Refused(_));
        let kept = if EFFECTS.iter().any(is_refused) {
            assert!(matches!(ending, Ending::Failed(_)), "`{setting}` is refused: {ending:?}");
            before
        } else {
            assert_eq!(ending, Ending::Done, "`{setting}`");
            after
        };
        let (_, plan) = machine.plan(&up(kept)).await;
        assert!(plan.is_empty(), "`{setting}`: a second run would do this:\n{plan}");
        let world = machine.sim.world();
        assert_eq!(world.violations, [""; 0], "`{setting}`");
        assert!(world.api_answers(), "`{setting}`");
    }
}
