//! The few DNS messages that kayak needs (RFC 1035, section 4), and the DNS settings of pods.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::Deserialize;

/// What pods get from the kubelet's configuration file.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct PodDns {
    #[serde(rename = "clusterDNS")]
    pub servers: Vec<IpAddr>,
    #[serde(rename = "clusterDomain")]
    pub domain: String,
}

impl PodDns {
    /// Fails with the parser's message.
    pub fn parse(kubelet_config: &str) -> Result<Self, String> {
        serde_saphyr::from_str(kubelet_config).map_err(|error| error.to_string())
    }
}

/// The name that checks ask for. Name servers answer it themselves, so that no third party is contacted (RFC 6761, 6.3).
pub const PROBE_NAME: &str = "localhost";

/// Returns the address that stands for the name servers of the machine on which a node runs. No interface has it: each
/// machine translates it to its own relay.
pub fn relay_address(is_ipv4: bool) -> IpAddr {
    if is_ipv4 {
        Ipv4Addr::new(169, 254, 53, 53).into()
    } else {
        Ipv6Addr::new(0xfd6b, 0x6179, 0x616b, 0, 0, 0, 0, 0x53).into()
    }
}

pub fn is_relay(address: IpAddr) -> bool {
    address == relay_address(address.is_ipv4())
}

/// Returns the name servers of a `resolv.conf`, in its order.
pub fn nameservers(resolv_conf: &str) -> Vec<IpAddr> {
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    resolv_conf.lines().filter_map(server).collect()
}

/// Checks that a server has processed the query, whether the name exists or not.
pub fn check_processed(message: &[u8], id: u16) -> Result<(), String> {
    check_response(message, id).or_else(|reason| {
        let is_answer = [NO_ADDRESS, "NXDOMAIN", "REFUSED"].contains(&reason.as_str());
        if is_answer { Ok(()) } else { Err(reason) }
    })
}

const NO_ADDRESS: &str = "the name has no address";

/// Asks for an address of the server's family: a Service of a cluster with one family has no other.
pub fn query(name: &str, server: IpAddr, id: u16) -> Vec<u8> {
    const RECURSION_DESIRED: u8 = 1;
    const A: u8 = 1;
    const AAAA: u8 = 28;
    let [high, low] = id.to_be_bytes();
    let mut message = vec![high, low, RECURSION_DESIRED, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        message.extend(u8::try_from(label.len()));
        message.extend(label.as_bytes());
    }
    message.extend([0, 0, if server.is_ipv4() { A } else { AAAA }, 0, 1]);
    message
}

/// Checks that a message answers the query with at least one record.
pub fn check_response(message: &[u8], id: u16) -> Result<(), String> {
    const IS_RESPONSE: u8 = 0x80;
    let [high, low] = id.to_be_bytes();
    let [a, b, flags, code, _, _, records @ ..] = message else {
        return Err("the response is too short".into());
    };
    if [*a, *b] != [high, low] || flags & IS_RESPONSE == 0 {
        return Err("the response belongs to another query".into());
    }
    match code % 16 {
        0 if matches!(records, [] | [_] | [0, 0, ..]) => Err(NO_ADDRESS.into()),
        0 => Ok(()),
        2 => Err("SERVFAIL".into()),
        3 => Err("NXDOMAIN".into()),
        5 => Err("REFUSED".into()),
        code => Err(format!("error code {code}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_is_encoded_as_in_rfc_1035() {
        let message = query("a.bc", [10, 96, 0, 10].into(), 0x0102);
        assert_eq!(
            message,
            b"\x01\x02\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x01a\x02bc\x00\x00\x01\x00\x01"
        );
    }

    #[test]
    fn only_responses_with_an_address_succeed() {
        let check = |flags: u8, code: u8, count: u8, id| {
            check_response(&[1, 2, flags, code, 0, 1, 0, count, 0, 0, 0, 0], id)
        };
        assert_eq!(check(0x81, 0x80, 1, 0x0102), Ok(()));
        assert!(check(0x81, 0x80, 1, 0x0103).is_err(), "another query's");
        assert_eq!(check(0x81, 0x83, 1, 0x0102), Err("NXDOMAIN".into()));
        assert!(check(0x81, 0x80, 0, 0x0102).is_err(), "no address");
        assert!(check(0x01, 0x00, 1, 0x0102).is_err(), "a query");
        assert!(check_response(&[1, 2], 0x0102).is_err());
    }

    #[test]
    fn server_that_does_not_know_a_name_has_processed_the_query() {
        let check = |code: u8| check_processed(&[0, 1, 0x81, code, 0, 1, 0, 0, 0, 0, 0, 0], 1);
        assert_eq!([0, 3, 5].map(check), [Ok(()), Ok(()), Ok(())]);
        assert_eq!(check(2), Err("SERVFAIL".into()));
    }

    #[test]
    fn name_servers_are_read_without_comments() {
        let text =
            "# one\nnameserver 127.0.0.1\r\nnameserver 192.0.2.1 # two\n#nameserver 192.0.2.2\nsearch x\n";
        assert_eq!(nameservers(text), [[127, 0, 0, 1], [192, 0, 2, 1]].map(IpAddr::from));
    }

    #[test]
    fn settings_of_pods_are_read_from_the_kubelets_configuration() {
        let config = "address: 10.0.0.2\nclusterDNS:\n- \"10.96.0.10\"\nclusterDomain: cluster.local\n";
        let expected = PodDns { servers: vec![[10, 96, 0, 10].into()], domain: "cluster.local".into() };
        assert_eq!(PodDns::parse(config), Ok(expected));
    }
}
