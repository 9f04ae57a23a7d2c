//! When a node may acquire the lease. Nodes do not compare their clocks: a lease has expired when a node saw it
//! unchanged for its whole duration.

use std::time::Duration;

use tokio::time::Instant;

pub(super) const LEASE_DURATION: Duration = Duration::from_secs(3);
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// When the holder removes the address, counted from the start of its last successful renewal. Others count from a
/// later moment, when they saw the renewal, so the address is gone before another node has it.
pub(super) const RENEW_DEADLINE: Duration = Duration::from_millis(2500);
/// How often the other nodes read the lease.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The last version of the lease, and when this node saw it first.
#[derive(Debug, Default)]
pub(super) struct Observed {
    version: String,
    since: Option<Instant>,
}

impl Observed {
    /// Takes the lease's holder and version; `None` if there is no lease.
    pub(super) fn may_acquire(&mut self, lease: Option<(&str, &str)>, node: &str, now: Instant) -> bool {
        let Some((holder, version)) = lease else { return true };
        if self.since.is_none() || self.version != version {
            *self = Self { version: version.to_owned(), since: Some(now) };
        }
        let has_expired = self.since.is_some_and(|since| since + LEASE_DURATION <= now);
        holder.is_empty() || holder == node || has_expired
    }

    /// Returns the time of the next check, which is earlier if the lease expires before.
    pub(super) fn next_check(&self, last: Instant) -> Instant {
        let next = last + CHECK_INTERVAL;
        let expiry = self.since.map(|since| since + LEASE_DURATION).filter(|expiry| *expiry > last);
        expiry.map_or(next, |expiry| expiry.min(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_lease_expires_after_its_duration() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut observed = Observed::default();
        assert!(!observed.may_acquire(Some(("other", "1")), "me", at(0)));
        assert!(!observed.may_acquire(Some(("other", "1")), "me", at(2900)));
        assert!(!observed.may_acquire(Some(("other", "2")), "me", at(2950)), "it was renewed");
        assert!(!observed.may_acquire(Some(("other", "2")), "me", at(5900)));
        assert_eq!(observed.next_check(at(5900)), at(5950));
        assert!(observed.may_acquire(Some(("other", "2")), "me", at(5950)));
        assert_eq!(observed.next_check(at(5950)), at(6450), "acquiring it may fail");
    }

    #[test]
    fn released_and_own_leases_may_be_acquired_at_once() {
        let mut observed = Observed::default();
        assert!(observed.may_acquire(None, "me", Instant::now()));
        assert!(observed.may_acquire(Some(("", "1")), "me", Instant::now()));
        assert!(observed.may_acquire(Some(("me", "2")), "me", Instant::now()));
    }

    #[test]
    fn holder_gives_up_before_the_lease_expires() {
        assert!(RENEW_DEADLINE < LEASE_DURATION && RENEW_INTERVAL + Duration::from_secs(1) < RENEW_DEADLINE);
    }
}
