//! How often backends are checked, and what follows from the results. Without I/O, so that tests can choose the time.

use std::time::{Duration, Instant};

/// A backend without an answer for this time loses its connections even if no other one is ready: after a restart its machine
/// does not know them, and clients would wait for up to 45 s.
const GONE_AFTER: Duration = Duration::from_secs(10);
/// An instance that failed its checks or did not answer for this time may hang.
const HANGS_AFTER: Duration = Duration::from_mins(1);
/// The same for one that was not ready yet: the first start on a slow disk takes long, and would again after a restart.
const START_TIMEOUT: Duration = Duration::from_mins(5);

/// The timing of the health checks of one kind of backend.
#[derive(Debug, Clone, Copy)]
pub(super) struct CheckPolicy {
    /// The pause after a check that found the backend ready.
    interval: Duration,
    /// The pause after a check that did not.
    unready_interval: Duration,
    /// A backend that was not ready for this time is checked at `interval` again.
    unready_interval_for: Duration,
    /// A ready backend that takes longer to answer gets no new connections until it answers.
    pub(super) slow_after: Duration,
    pub(super) timeout: Duration,
    /// The timeout for a dead backend. No client waits for its answer.
    dead_timeout: Duration,
    /// A backend without an answer for this time loses its connections if another one is ready. The only one may just be
    /// short of CPU.
    dead_after: Duration,
    /// The same for a backend that fails.
    failed_after: Duration,
    /// Whether the backend is a frontend itself: several instances may be behind it, and it holds the check while none
    /// of them is ready.
    pub(super) is_frontend: bool,
}

/// For instances of this node. containerd reports the end of an instance, so one without an answer hangs.
pub(super) const LOCAL: CheckPolicy = CheckPolicy {
    interval: Duration::from_millis(500),
    unready_interval: Duration::from_millis(100),
    unready_interval_for: Duration::MAX,
    slow_after: Duration::from_secs(1),
    timeout: Duration::from_secs(1),
    // On an overloaded node every answer takes seconds. The instance must not count as gone for that.
    dead_timeout: Duration::from_secs(4),
    dead_after: Duration::from_secs(2),
    failed_after: Duration::from_secs(1),
    is_frontend: false,
};

/// For frontends of other nodes. `interval` + `timeout` must be below 2 s, in which clients of a dead machine get
/// another controller. `interval` is as long as that allows, because all nodes check all controllers.
pub(super) const REMOTE: CheckPolicy = CheckPolicy {
    interval: Duration::from_millis(800),
    unready_interval: Duration::from_millis(200),
    unready_interval_for: Duration::from_secs(10),
    slow_after: Duration::from_millis(800),
    timeout: Duration::from_millis(1150),
    // A handshake with one lost packet takes more than 1 s.
    dead_timeout: Duration::from_secs(3),
    dead_after: Duration::from_millis(1150),
    // The agent of that node closes the connections.
    failed_after: Duration::MAX,
    is_frontend: true,
};

/// The result of one health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CheckResult {
    Ready,
    /// The instance starts, or it shuts down and finishes its requests. It may also refuse connections.
    NotReady(String),
    /// The instance fails a check other than `shutdown`, for example because its etcd is gone.
    Failing(String),
    NoAnswer(String),
}

/// What happens to established connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Established {
    Keep,
    /// Close them if another backend is ready, so that clients reconnect there.
    Move,
    Close,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Why the backend gets no new connections; `None` if it is ready.
    pub(super) reason: Option<String>,
    pub(super) established: Established,
    /// The time until the next check.
    pub(super) pause: Duration,
    /// The timeout of the next check.
    pub(super) timeout: Duration,
    /// Whether the instance may hang, so that only a restart helps.
    pub(super) may_hang: bool,
}

/// The history of one backend that the next verdict depends on.
#[derive(Debug)]
pub(super) struct Health {
    policy: CheckPolicy,
    silent_since: Option<Instant>,
    failing_since: Option<Instant>,
    unready_since: Option<Instant>,
    unhealthy_since: Option<Instant>,
    was_ready: bool,
}

impl Health {
    pub(super) fn new(policy: CheckPolicy) -> Self {
        Self {
            policy,
            silent_since: None,
            failing_since: None,
            unready_since: None,
            unhealthy_since: None,
            was_ready: false,
        }
    }

    /// Judges a check that began at `started`.
    pub(super) fn judge(&mut self, result: CheckResult, started: Instant, now: Instant) -> Verdict {
        let policy = self.policy;
        let lasts = |since: &mut Option<Instant>, applies: bool, time: Duration| {
            *since = if applies { since.or(Some(started)) } else { None };
            since.is_some_and(|since| now.duration_since(since) >= time)
        };
        let (reason, is_silent, is_failing) = match result {
            CheckResult::Ready => {
                *self = Self { was_ready: true, ..Self::new(policy) };
                let (pause, timeout) = (policy.interval, policy.timeout);
                let established = Established::Keep;
                return Verdict { reason: None, established, pause, timeout, may_hang: false };
            }
            CheckResult::NotReady(reason) => (reason, false, false),
            CheckResult::Failing(reason) => (reason, false, true),
            CheckResult::NoAnswer(reason) => (reason, true, false),
        };
        let is_unready_for_long = lasts(&mut self.unready_since, true, policy.unready_interval_for);
        let is_dead = lasts(&mut self.silent_since, is_silent, policy.dead_after);
        let is_gone = lasts(&mut self.silent_since, is_silent, GONE_AFTER);
        let has_failed = lasts(&mut self.failing_since, is_failing, policy.failed_after);
        let timeout = if self.was_ready { HANGS_AFTER } else { START_TIMEOUT };
        let may_hang = lasts(&mut self.unhealthy_since, is_silent || is_failing, timeout);
        if may_hang {
            // Ask again after the same time.
            self.unhealthy_since = None;
        }
        let established = match (is_gone, is_dead || has_failed) {
            (true, _) => Established::Close,
            (false, true) => Established::Move,
            (false, false) => Established::Keep,
        };
        Verdict {
            reason: Some(reason),
            established,
            pause: if is_unready_for_long { policy.interval } else { policy.unready_interval },
            timeout: if is_dead { policy.dead_timeout } else { policy.timeout },
            may_hang: may_hang && !policy.is_frontend,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use Established::{Close, Keep, Move};

    /// When the check began and ended in ms, its result → ready, established connections, next pause in ms.
    type Row = (u64, u64, CheckResult, (bool, Established, u128));

    fn no_answer() -> CheckResult {
        CheckResult::NoAnswer("timed out".into())
    }

    fn not_ready() -> CheckResult {
        CheckResult::NotReady("500".into())
    }

    fn judge(policy: CheckPolicy, rows: &[Row]) {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut health = Health::new(policy);
        for (began, ended, result, expected) in rows {
            let verdict = health.judge(result.clone(), at(*began), at(*ended));
            let ready = verdict.reason.is_none();
            let pause = verdict.pause.as_millis();
            assert_eq!((ready, verdict.established, pause), *expected, "at {ended}");
        }
    }

    #[test]
    fn slow_instance_keeps_its_clients() {
        let (mut health, mut now, mut timeout) = (Health::new(LOCAL), Instant::now(), LOCAL.timeout);
        let takes = Duration::from_secs(3);
        for _ in 0..50 {
            let result =
                if takes <= timeout { CheckResult::Ready } else { CheckResult::NoAnswer(String::new()) };
            let ended = now + takes.min(timeout);
            let verdict = health.judge(result, now, ended);
            assert_ne!(verdict.established, Established::Close);
            (now, timeout) = (ended + verdict.pause, verdict.timeout);
        }
    }

    #[test]
    fn local_instance_loses_connections_to_a_ready_one_after_two_seconds_without_answer() {
        judge(
            LOCAL,
            &[
                (0, 10, CheckResult::Ready, (true, Keep, 500)),
                (510, 520, not_ready(), (false, Keep, 100)),
                (9000, 9010, not_ready(), (false, Keep, 100)),
                (9110, 10110, no_answer(), (false, Keep, 100)),
                (10210, 11000, not_ready(), (false, Keep, 100)),
                (11100, 12100, no_answer(), (false, Keep, 100)),
                (12200, 13200, no_answer(), (false, Move, 100)),
                (20100, 21100, no_answer(), (false, Close, 100)),
                (21200, 21210, CheckResult::Ready, (true, Keep, 500)),
                (21710, 22710, no_answer(), (false, Keep, 100)),
            ],
        );
    }

    #[test]
    fn remote_frontend_loses_connections_after_one_timeout_and_is_checked_less_often_later() {
        judge(
            REMOTE,
            &[
                (0, 10, CheckResult::Ready, (true, Keep, 800)),
                // An error without a timeout: the agent of that node may be restarting.
                (810, 811, no_answer(), (false, Keep, 200)),
                (1011, 2161, no_answer(), (false, Move, 200)),
                (2361, 2362, CheckResult::Ready, (true, Keep, 800)),
                (3162, 4312, no_answer(), (false, Move, 200)),
                (13162, 13163, no_answer(), (false, Close, 800)),
                (14000, 14010, not_ready(), (false, Keep, 800)),
                (15000, 15010, CheckResult::Ready, (true, Keep, 800)),
                (16000, 16010, not_ready(), (false, Keep, 200)),
            ],
        );
    }

    #[test]
    fn failing_local_instance_loses_connections_to_a_ready_one_after_a_second() {
        let failing = || CheckResult::Failing("etcd".into());
        judge(
            LOCAL,
            &[
                (0, 10, CheckResult::Ready, (true, Keep, 500)),
                (510, 520, failing(), (false, Keep, 100)),
                (1400, 1410, not_ready(), (false, Keep, 100)),
                (1600, 1610, failing(), (false, Keep, 100)),
                (2600, 2610, failing(), (false, Move, 100)),
                (2700, 2710, CheckResult::Ready, (true, Keep, 500)),
                (3210, 3220, failing(), (false, Keep, 100)),
            ],
        );
        judge(REMOTE, &[(0, 10, failing(), (false, Keep, 200)), (9000, 9010, failing(), (false, Keep, 200))]);
    }

    #[test]
    fn instance_may_hang_after_a_minute_without_health_but_not_while_it_starts_or_refuses_connections() {
        let start = Instant::now();
        let mut health = Health::new(LOCAL);
        let failing = || CheckResult::Failing("etcd".into());
        for (second, result, may_hang) in [
            (0, failing(), false),
            (299, failing(), false),
            (300, no_answer(), true),
            (301, CheckResult::Ready, false),
            (302, no_answer(), false),
            (361, failing(), false),
            (362, no_answer(), true),
            (363, no_answer(), false),
            (400, not_ready(), false),
            (424, no_answer(), false),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(health.judge(result, now, now).may_hang, may_hang, "at {second} s");
        }
    }

    #[test]
    fn dead_backend_gets_a_longer_timeout() {
        let start = Instant::now();
        let mut health = Health::new(REMOTE);
        let dead = health.judge(no_answer(), start, start + REMOTE.timeout);
        assert_eq!(dead.timeout, REMOTE.dead_timeout);
        let back = health.judge(CheckResult::Ready, start, start);
        assert_eq!(back.timeout, REMOTE.timeout);
    }

    #[test]
    fn dead_machine_loses_its_connections_within_two_seconds_of_its_last_answer() {
        let CheckPolicy { interval, slow_after, timeout, dead_after, .. } = REMOTE;
        assert!(slow_after < timeout && dead_after <= timeout);
        assert!(interval + timeout < Duration::from_secs(2));
    }
}
