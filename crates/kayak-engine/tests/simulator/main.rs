//! Runs kayak's own code against a simulated machine: interrupted anywhere and run again, it ends in the same state as an
//! uninterrupted run. Time is simulated too, so that waiting costs nothing.
//!
//! The simulated node rejects what a real one rejects, such as pods without their image. It records if the API ever stops
//! answering while the node runs.

#![expect(clippy::unwrap_used, reason = "tests")]

mod api;
mod converged;
mod cut_anywhere;
mod driver;
mod life;
mod machine;
mod objects;
mod reboot;
mod recovery;
mod restore;
mod resume;
mod rotation;
mod seeds;
mod settings;
#[path = "../../../kayak-core/tests/common/settings.rs"]
mod settings_table;
mod sim;
mod slow_machine;
mod take_over;
mod world;
