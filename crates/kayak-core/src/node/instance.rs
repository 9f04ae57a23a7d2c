//! Control-plane instances: the loopback address of each, and what they say of their readiness.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use sha2::{Digest, Sha256};

/// The environment variable with the UID of an instance's pod.
pub const POD_UID: &str = "POD_UID";

/// The placeholder for the address in a component's flags. `kayak instance` replaces it.
pub const PLACEHOLDER: &str = "$(INSTANCE_IP)";

pub const RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 64, 0, 0), 10);

/// Returns the address inside [`RANGE`] for the instance with this pod UID.
///
/// During a rollout, instances of a component share the node's network and port, so each needs its own address. The
/// wrapper in the pod and the agent on the node both derive it from the pod's UID. A collision in 22 bits is unlikely: a
/// node runs only a few instances.
pub fn address(pod_uid: &str) -> Ipv4Addr {
    let digest = Sha256::digest(pod_uid.as_bytes());
    // Some tools treat the first and last address as network and broadcast addresses.
    let span = (1u32 << (32 - RANGE.prefix_len())) - 2;
    let host = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]) % span + 1;
    Ipv4Addr::from(u32::from(RANGE.addr()) + host)
}

/// Returns the names of the failed checks in a response to `/readyz`, which has a line such as `[-]etcd failed` for each.
pub fn failed_checks(response: &str) -> Vec<&str> {
    response.split("[-]").skip(1).filter_map(|check| check.split_whitespace().next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_stable_distinct_and_in_range() {
        let a = address("5d1a8a0e-9c1c-4f43-9d0f-0f7f3a0e6a11");
        assert_eq!(a, address("5d1a8a0e-9c1c-4f43-9d0f-0f7f3a0e6a11"));
        assert_ne!(a, address("5d1a8a0e-9c1c-4f43-9d0f-0f7f3a0e6a12"));
        for uid in 0..10_000 {
            let [first, second, ..] = address(&uid.to_string()).octets();
            assert!(first == 127 && (64..128).contains(&second));
        }
    }
}
