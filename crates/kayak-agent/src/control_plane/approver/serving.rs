//! Whether a kubelet may have the serving certificate that it asks for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::certificates::v1::CertificateSigningRequestSpec;

use super::Decision;
use super::request::{Request, check_usages, requesting_node};

/// Decides by the names and addresses of each node, which are separated by commas.
pub(super) fn decide(request: &CertificateSigningRequestSpec, nodes: &BTreeMap<String, String>) -> Decision {
    let node = match requesting_node(request) {
        Ok(node) => node,
        Err(reason) => return Decision::Deny(reason),
    };
    let Some(known) = nodes.get(node) else {
        return Decision::Wait(format!(
            "The node `{node}`, which asks for a serving certificate, is unknown."
        ));
    };
    match check(request, node, known) {
        Ok(()) => Decision::Approve,
        Err(reason) => Decision::Deny(reason),
    }
}

fn check(spec: &CertificateSigningRequestSpec, node: &str, known: &str) -> Result<(), String> {
    check_usages(spec, &["digital signature", "server auth"])?;
    let request = Request::read(&spec.request.0)?;
    request.check_node(node)?;
    let known: BTreeSet<_> = known.split(',').map(str::trim).collect();
    let addresses: BTreeSet<IpAddr> = known.iter().filter_map(|known| known.parse().ok()).collect();
    let name = request.names.iter().find(|name| !known.contains(name.as_str())).cloned();
    let address = request.addresses.iter().find(|address| !addresses.contains(address));
    if let Some(other) = name.or(address.map(ToString::to_string)) {
        return Err(format!("`{other}` is not a name or an address of the node"));
    }
    if request.names.is_empty() && request.addresses.is_empty() {
        return Err("it has neither names nor addresses".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rcgen::{DnType, SanType};

    use super::super::testing::{encode, params, spec};
    use super::*;

    struct Csr {
        user: &'static str,
        groups: Vec<&'static str>,
        common_name: &'static str,
        organization: &'static str,
        country: Option<&'static str>,
        names: Vec<SanType>,
        usages: Vec<&'static str>,
    }

    /// The request of the kubelet of `cp-1`.
    fn valid() -> Csr {
        Csr {
            user: "system:node:cp-1",
            groups: vec!["system:nodes", "system:authenticated"],
            common_name: "system:node:cp-1",
            organization: "system:nodes",
            country: None,
            names: vec![dns("cp-1"), ip("10.0.0.2")],
            usages: vec!["digital signature", "server auth"],
        }
    }

    fn dns(name: &str) -> SanType {
        SanType::DnsName(name.try_into().unwrap())
    }

    fn ip(address: &str) -> SanType {
        SanType::IpAddress(address.parse().unwrap())
    }

    fn decide_on(csr: Csr) -> Decision {
        let subject = [(DnType::OrganizationName, csr.organization), (DnType::CommonName, csr.common_name)];
        let mut params = params(&subject);
        if let Some(country) = csr.country {
            params.distinguished_name.push(DnType::CountryName, country);
        }
        params.subject_alt_names = csr.names;
        let spec = spec(csr.user, &csr.groups, &csr.usages, encode(&params));
        let nodes = [("cp-1", "cp-1,10.0.0.2, fd00::2"), ("cp-2", "cp-2,10.0.0.3")];
        decide(&spec, &nodes.map(|(k, v)| (k.into(), v.into())).into())
    }

    #[test]
    fn node_gets_its_own_names_and_addresses() {
        assert_eq!(decide_on(valid()), Decision::Approve);
        let all = vec![dns("cp-1"), ip("10.0.0.2"), ip("fd00::2")];
        assert_eq!(decide_on(Csr { names: all, ..valid() }), Decision::Approve);
    }

    #[test]
    fn other_requests_are_denied() {
        let cases = [
            ("a user", Csr { user: "admin", ..valid() }),
            ("an empty name", Csr { user: "system:node:", ..valid() }),
            ("not in the group of nodes", Csr { groups: vec!["system:authenticated"], ..valid() }),
            ("another node's subject", Csr { common_name: "system:node:cp-2", ..valid() }),
            ("a privileged group", Csr { organization: "system:masters", ..valid() }),
            ("a country in the subject", Csr { country: Some("XX"), ..valid() }),
            ("another node's name", Csr { names: vec![dns("cp-2")], ..valid() }),
            ("a name of the API server", Csr { names: vec![dns("cp-1"), dns("kubernetes")], ..valid() }),
            ("another node's address", Csr { names: vec![ip("10.0.0.3")], ..valid() }),
            ("a URI", Csr { names: vec![SanType::URI("https://cp-1".try_into().unwrap())], ..valid() }),
            (
                "an e-mail address",
                Csr { names: vec![SanType::Rfc822Name("cp-1".try_into().unwrap())], ..valid() },
            ),
            ("no names", Csr { names: vec![], ..valid() }),
            ("a client certificate", Csr { usages: vec!["digital signature", "client auth"], ..valid() }),
            (
                "a client and server certificate",
                Csr { usages: vec!["digital signature", "server auth", "client auth"], ..valid() },
            ),
            ("no usages", Csr { usages: vec![], ..valid() }),
        ];
        for (case, csr) in cases {
            assert!(matches!(decide_on(csr), Decision::Deny(_)), "{case}");
        }
    }

    #[test]
    fn request_of_an_unknown_node_waits() {
        let user = "system:node:cp-3";
        let csr = Csr { user, common_name: user, names: vec![dns("cp-3")], ..valid() };
        assert!(matches!(decide_on(csr), Decision::Wait(_)));
    }

    #[test]
    fn malformed_request_is_denied() {
        let usages = ["digital signature", "server auth"];
        let spec = spec("system:node:cp-1", &["system:nodes"], &usages, b"malformed".to_vec());
        let nodes = [("cp-1".to_owned(), "cp-1".to_owned())].into();
        assert!(matches!(decide(&spec, &nodes), Decision::Deny(_)));
    }
}
