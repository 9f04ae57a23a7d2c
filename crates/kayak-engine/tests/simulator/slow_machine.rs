//! Timeouts count from the last progress.

use std::time::Duration;

use tokio::time::Instant;

use crate::machine::{Ending, Machine, TIMEOUT, UpRequest};
use crate::world::World;

/// The temporary control plane takes more than eight ticks, and the node reports progress at least every five.
#[tokio::test(start_paused = true)]
async fn slow_machine_comes_up_in_one_run() {
    let mut machine = Machine::with_tick(World::default(), TIMEOUT / 6);
    assert_eq!(machine.run(&UpRequest::default(), None).await, Ending::Done);
}

#[tokio::test(start_paused = true)]
async fn machine_without_progress_times_out() {
    let (mut machine, start) =
        (Machine::with_tick(World::default(), Duration::from_hours(1)), Instant::now());
    let ending = machine.run(&UpRequest::default(), None).await;
    assert!(matches!(&ending, Ending::Failed(error) if error.contains("gave up")), "{ending:?}");
    assert!(start.elapsed() < 2 * TIMEOUT, "{:?}", start.elapsed());
}
