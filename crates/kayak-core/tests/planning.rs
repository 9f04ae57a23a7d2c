//! Plans in many situations. Every plan is checked by the safety rules.

#![expect(clippy::unwrap_used, reason = "tests")]

#[path = "common/mod.rs"]
mod common;
#[path = "planning/drills.rs"]
mod drills;
#[path = "planning/fleet.rs"]
mod fleet;
#[path = "planning/joining.rs"]
mod joining;
#[path = "planning/one_node.rs"]
mod one_node;
#[path = "planning/operations.rs"]
mod operations;
#[path = "planning/recovery.rs"]
mod recovery;
#[path = "planning/roles.rs"]
mod roles;
#[path = "planning/rollout.rs"]
mod rollout;
#[path = "common/settings.rs"]
mod settings;
#[path = "planning/several_nodes.rs"]
mod several_nodes;
