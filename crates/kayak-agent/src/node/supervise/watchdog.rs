//! Decides from health checks whether a unit is ready, and whether it hangs. Has no side effects.

use std::time::{Duration, Instant};

/// While the unit starts: other units wait for it.
const STARTING_INTERVAL: Duration = Duration::from_millis(50);
const INTERVAL: Duration = Duration::from_secs(1);
/// A busy machine answers late.
const UNREADY_AFTER: Duration = Duration::from_secs(3);
const HANGS_AFTER: Duration = Duration::from_mins(1);
/// The first start on a slow disk with many containers takes long, and would again after a restart.
const START_TIMEOUT: Duration = Duration::from_mins(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Why the unit is not ready; `None` if it is.
    pub(super) reason: Option<String>,
    /// Whether the unit must restart.
    pub(super) hangs: bool,
    /// Until the next health check.
    pub(super) interval: Duration,
}

#[derive(Debug)]
pub(super) struct Watchdog {
    started: Instant,
    last_healthy: Option<Instant>,
}

impl Watchdog {
    pub(super) fn new(started: Instant) -> Self {
        Self { started, last_healthy: None }
    }

    pub(super) fn unhealthy_since(&self) -> Instant {
        self.last_healthy.unwrap_or(self.started)
    }

    pub(super) fn judge(&mut self, health: Result<(), String>, now: Instant) -> Verdict {
        match (health, self.last_healthy) {
            (Ok(()), _) => {
                self.last_healthy = Some(now);
                Verdict { reason: None, hangs: false, interval: INTERVAL }
            }
            (Err(error), None) => Verdict {
                reason: Some(format!("it is starting: {error}")),
                hangs: now.duration_since(self.started) >= START_TIMEOUT,
                interval: STARTING_INTERVAL,
            },
            (Err(error), Some(last_healthy)) => {
                let unhealthy = now.duration_since(last_healthy);
                Verdict {
                    reason: (unhealthy >= UNREADY_AFTER).then(|| format!("it is unhealthy: {error}")),
                    hangs: unhealthy >= HANGS_AFTER,
                    interval: INTERVAL,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_is_unready_after_failed_checks_and_restarts_after_many() {
        let start = Instant::now();
        let mut watchdog = Watchdog::new(start);
        for (second, is_healthy, is_ready, hangs) in [
            (0, false, false, false),
            (299, false, false, false),
            (300, false, false, true),
            (301, true, true, false),
            (303, false, true, false),
            (304, false, false, false),
            (360, false, false, false),
            (361, false, false, true),
            (362, true, true, false),
            (364, false, true, false),
        ] {
            let health = if is_healthy { Ok(()) } else { Err("no answer".to_owned()) };
            let verdict = watchdog.judge(health, start + Duration::from_secs(second));
            assert_eq!((verdict.reason.is_none(), verdict.hangs), (is_ready, hangs), "at {second} s");
        }
    }

    #[test]
    fn starting_unit_is_checked_often() {
        let start = Instant::now();
        let mut watchdog = Watchdog::new(start);
        assert_eq!(watchdog.judge(Err("no answer".into()), start).interval, STARTING_INTERVAL);
        assert_eq!(watchdog.judge(Ok(()), start).interval, INTERVAL);
    }
}
