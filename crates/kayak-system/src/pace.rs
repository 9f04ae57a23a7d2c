//! Timeouts for local work that grow on a slow processor, such as a small board's or an emulated one.

use std::collections::BTreeSet;
use std::hint::black_box;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tokio::time::Timeout;

/// Twice what a current server takes for [`sample`].
const USUAL: Duration = Duration::from_micros(200);
const SLOWEST: u32 = 10;
/// Longer timeouts are generous already, or the user's choice.
const LONGEST_SCALED: Duration = Duration::from_secs(30);

/// The shortest of several samples does not depend on the machine's load.
static FACTOR: LazyLock<u32> = LazyLock::new(|| factor((0..5).map(|_| sample()).min().unwrap_or_default()));

/// Times calls and allocations, which are most of the work of kayak and of Kubernetes.
fn sample() -> Duration {
    let start = Instant::now();
    black_box((0..500_u32).map(|number| format!("{:x}", number.reverse_bits())).collect::<BTreeSet<_>>());
    start.elapsed()
}

fn factor(sample: Duration) -> u32 {
    u32::try_from(sample.as_micros() / USUAL.as_micros()).map_or(SLOWEST, |factor| factor.clamp(1, SLOWEST))
}

/// Returns how many times slower the processor is than a usual processor; 1 on most machines.
pub fn slowness() -> u32 {
    *FACTOR
}

pub fn scaled(timeout: Duration) -> Duration {
    if timeout > LONGEST_SCALED { timeout } else { timeout * slowness() }
}

/// Like tokio's `timeout`, with the duration [`scaled`].
pub fn timeout<F: IntoFuture>(duration: Duration, future: F) -> Timeout<F::IntoFuture> {
    tokio::time::timeout(scaled(duration), future)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_never_shrink_and_grow_within_a_limit() {
        assert_eq!(
            [0, 399, 400, 1000, 99_000].map(|micros| factor(Duration::from_micros(micros))),
            [1, 1, 2, 5, 10]
        );
        assert_eq!(scaled(Duration::from_mins(1)), Duration::from_mins(1));
    }
}
