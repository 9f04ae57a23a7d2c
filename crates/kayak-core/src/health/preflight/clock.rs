//! Checks of the clock: certificates are valid only for a period.

use super::{Clock, Findings};

/// 1 January 2026, before the first release.
const RELEASED: i64 = 1_767_225_600;
/// Certificates are valid from a minute before they are issued.
const TOLERANCE: i64 = 60;

pub(super) fn check(clock: &Clock, found: &mut Findings) {
    if clock.now < RELEASED {
        found.error(
            "clock-wrong",
            format!("the clock is at least {} behind", span(RELEASED - clock.now)),
            "new certificates would not be valid yet",
            "set the clock, for example with an NTP client",
        );
    } else if let Some(Some((file, time))) = found.known("the times of the cluster's files", &clock.newest)
        && *time > clock.now + TOLERANCE
    {
        found.error(
            "clock-behind",
            format!("the clock is {} behind {file}", span(time - clock.now)),
            "certificates that were issued in the meantime are not valid yet",
            "set the clock; if it is right now, remove the cluster and create it again",
        );
    }
    if found.known("whether the clock is synchronised", &clock.synchronised) == Some(&false) {
        found.warning(
            "clock-not-synchronised",
            "the NTP client has not synchronised the clock yet".into(),
            "when the clock jumps, leases and certificates expire too early or too late",
            "wait for it; `timedatectl status` shows the state",
        );
    }
}

fn span(seconds: i64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        172_800.. => format!("{} days", seconds / 86_400),
    }
}
