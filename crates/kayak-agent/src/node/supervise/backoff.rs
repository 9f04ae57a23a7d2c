//! Pauses between restarts, which double with each quick end.

use std::time::Duration;

const FIRST: Duration = Duration::from_millis(200);
const LONGEST: Duration = Duration::from_secs(5);
/// A process that ran this long did not fail to start.
const RESET_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { next: FIRST }
    }
}

impl Backoff {
    /// Returns the pause before the next start of a process that `ran` so long.
    pub(crate) fn pause_after(&mut self, ran: Duration) -> Duration {
        if ran >= RESET_AFTER {
            self.next = FIRST;
        }
        let pause = self.next;
        self.next = (pause * 2).min(LONGEST);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_limit_until_a_long_run() {
        let mut backoff = Backoff::default();
        let mut millis = |ran| backoff.pause_after(Duration::from_secs(ran)).as_millis();
        let pauses: Vec<_> = (0..7).map(|_| millis(1)).collect();
        assert_eq!(pauses, [200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(millis(30), 200);
        assert_eq!(millis(29), 400);
    }
}
