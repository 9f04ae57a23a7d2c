//! Limits for the differences between two machines: their clocks, and their versions of Kubernetes.

use crate::base::version::minor;

/// In seconds.
pub const CLOCK_SKEW: i64 = 60;
/// The number of minor versions that a kubelet may be behind the API server.
const OLDER: u32 = 3;

/// Why Kubernetes does not support a kubelet with an API server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Skew {
    #[error("this kayak's kubelet is {kubelet}, which is newer than the cluster's Kubernetes {api}")]
    Newer { kubelet: String, api: String },
    #[error(
        "this kayak's kubelet is {kubelet}, more than three minor versions older than the cluster's Kubernetes {api}"
    )]
    Older { kubelet: String, api: String },
    #[error("`{0}` is not a version of Kubernetes")]
    Unreadable(String),
}

/// Compares a kubelet's version with the API server's.
pub fn skew(kubelet: &str, api: &str) -> Result<(), Skew> {
    let read = |text: &str| minor(text).ok_or_else(|| Skew::Unreadable(text.into()));
    let (own, theirs) = (read(kubelet)?, read(api)?);
    let (kubelet, api) = (kubelet.to_owned(), api.to_owned());
    if own > theirs {
        Err(Skew::Newer { kubelet, api })
    } else if own.0 != theirs.0 || theirs.1 - own.1 > OLDER {
        Err(Skew::Older { kubelet, api })
    } else {
        Ok(())
    }
}

/// Returns by how many seconds the own clock is ahead, if the clocks differ too much.
pub fn clocks_differ(own: i64, theirs: i64) -> Option<i64> {
    Some(own - theirs).filter(|ahead| ahead.abs() > CLOCK_SKEW)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelet_may_be_up_to_three_minor_versions_older() {
        for fits in ["v1.36.9", "v1.36.0", "v1.35.1", "v1.33.0"] {
            assert_eq!(skew(fits, "v1.36.3"), Ok(()), "{fits}");
        }
        assert!(matches!(skew("v1.37.0", "v1.36.3"), Err(Skew::Newer { .. })));
        assert!(matches!(skew("v2.0.0", "v1.36.3"), Err(Skew::Newer { .. })));
        assert!(matches!(skew("v1.32.9", "v1.36.3"), Err(Skew::Older { .. })));
        assert!(matches!(skew("v1.36.3", "v2.36.3"), Err(Skew::Older { .. })));
        assert!(matches!(skew("v1.36.3", "1.36"), Err(Skew::Unreadable(_))));
    }

    #[test]
    fn clocks_may_differ_by_a_minute() {
        assert_eq!(clocks_differ(100, 160), None);
        assert_eq!(clocks_differ(100, 161), Some(-61));
        assert_eq!(clocks_differ(161, 100), Some(61));
    }
}
