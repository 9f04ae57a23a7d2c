//! Everything that a profile changes. The user's overrides of components take precedence.

use crate::base::names::{ETCD, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER};
use crate::config::{FlagValue, Overrides, Profile, Scalar};

/// The variable of the Go runtime that sets how much the heap grows before a garbage collection, in percent.
pub(crate) const GOGC: &str = "GOGC";

type Flags = &'static [(&'static str, &'static str)];

impl Profile {
    /// Returns the value of [`GOGC`]; 100 is Go's default.
    ///
    /// Measured on an idle node: the API server used 200 MB (PSS) at 100, 179 MB at 50 and 152 MB at 25. At 50, the
    /// cluster used a fifth more CPU time, and the slowest requests took a third longer.
    pub fn gogc(self) -> &'static str {
        match self {
            Self::Default => "100",
            Self::Home => "25",
        }
    }

    pub fn overrides(self, component: &str) -> Overrides {
        let text = |value: &str| Scalar::Text(value.to_owned());
        let flag = |&(name, value): &(&str, &str)| (name.to_owned(), FlagValue::One(text(value)));
        Overrides {
            extra_args: self.flags(component).iter().map(flag).collect(),
            env: [(GOGC.to_owned(), text(self.gogc()))].into(),
            ..Overrides::default()
        }
    }

    fn flags(self, component: &str) -> Flags {
        match (self, component) {
            (Self::Home, KUBE_APISERVER) => &[
                // The defaults, 400 and 200, are for hundreds of nodes. Each request takes memory.
                ("max-requests-inflight", "100"),
                ("max-mutating-requests-inflight", "50"),
            ],
            (Self::Home, KUBE_CONTROLLER_MANAGER) => &[
                ("concurrent-gc-syncs", "5"),
                ("concurrent-namespace-syncs", "2"),
                ("concurrent-serviceaccount-token-syncs", "2"),
            ],
            (Self::Home, ETCD) => &[
                // etcd maps its database into memory, and keeps this many changes there until the next snapshot.
                ("quota-backend-bytes", "536870912"),
                ("snapshot-count", "2500"),
                // A slow disk should cause no election. Higher values delay each start, and leases would expire during a failover.
                ("heartbeat-interval", "200"),
                ("election-timeout", "2000"),
                // Spares flash cards. Each change is in the write-ahead log before etcd acknowledges it.
                ("backend-batch-interval", "5s"),
            ],
            (Self::Default | Self::Home, _) => &[],
        }
    }
}
