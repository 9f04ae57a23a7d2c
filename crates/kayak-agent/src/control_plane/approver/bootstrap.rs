//! The first client certificate of a joining machine's kubelet. Whoever has a bootstrap token may request it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use k8s_openapi::jiff::Timestamp;
use kayak_core::base::names::{
    ADDRESS_ANNOTATION, JOINED_CONFIG_MAP, JOINING_CONTROLLER_GROUP, JOINING_GROUP,
};
use kayak_core::config::ControllerLabel;
use kayak_core::join::{Record, node_name, records};
use kayak_core::render::invitation::{CERTIFICATE_WITHIN, LEASE_SECONDS};
use kayak_core::render::reserved::node_address;
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

use super::Decision;
use super::nodes::ConfiguredNodes;
use super::request::{NODE_USER_PREFIX, Request, check_usages, is_in_group};

/// The prefix of bootstrap tokens' users.
const TOKEN_USER_PREFIX: &str = "system:bootstrap:";

/// A valid request. Whether name and address are free is not checked yet.
#[derive(Debug, PartialEq, Eq)]
struct JoinRequest {
    node: String,
    record: Record,
}

/// Whether the request was made with a token. The controller manager decides on kubelets' renewals.
pub(super) fn is_by_token(request: &CertificateSigningRequest) -> bool {
    request.spec.username.as_deref().is_some_and(|user| user.starts_with(TOKEN_USER_PREFIX))
}

/// Approves a request only after the node is recorded, since the record decides on its serving certificate.
pub(super) async fn decide(
    client: &Client,
    request: &CertificateSigningRequest,
    configured: &ConfiguredNodes,
    label: &ControllerLabel,
) -> Result<Decision, kube::Error> {
    let JoinRequest { node, record } = match read(request, Timestamp::now().as_second()) {
        Ok(request) => request,
        Err(reason) => return Ok(Decision::Deny(reason)),
    };
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "kube-system");
    let Some(map) = maps.get_opt(JOINED_CONFIG_MAP).await? else {
        return Ok(Decision::Deny("the configuration lets no machine join".into()));
    };
    let joined = records(map.data.as_ref().unwrap_or(&BTreeMap::new()));
    if let Err(reason) = judge(&node, &record, configured, &joined) {
        return Ok(Decision::Deny(reason));
    }
    let heartbeat = seconds_since_heartbeat(client, &node).await?;
    if let Some(seconds) = heartbeat.filter(|seconds| *seconds <= LEASE_SECONDS) {
        return Ok(Decision::Deny(format!(
            "a node called `{node}` is alive: its last heartbeat was {seconds} s ago"
        )));
    }
    let object = Api::<Node>::all(client.clone()).get_opt(&node).await?;
    if label.is_among(object.as_ref().and_then(|object| object.metadata.labels.as_ref())) {
        return Ok(Decision::Deny(format!(
            "`{node}` is labelled as a controller, and a machine with its name would get the control plane's keys: \
             remove the dead node first (`kayak node remove {node}`)"
        )));
    }
    let is_recorded = joined.get(&node).is_some_and(|known| known.request == record.request);
    if is_recorded || write(&maps, &map, &node, &record).await? {
        return Ok(Decision::Approve);
    }
    // The next round decides by the new records.
    Ok(Decision::Wait(format!("Another machine joined at the same time as `{node}`.")))
}

/// Returns when the node's kubelet last renewed its lease.
async fn seconds_since_heartbeat(client: &Client, node: &str) -> Result<Option<i64>, kube::Error> {
    let leases: Api<Lease> = Api::namespaced(client.clone(), "kube-node-lease");
    let renewed = leases.get_opt(node).await?.and_then(|lease| lease.spec?.renew_time);
    Ok(renewed.map(|at| Timestamp::now().as_second() - at.0.as_second()))
}

/// Records the node. Returns false if the ConfigMap is not the one that was `seen` any more.
async fn write(
    maps: &Api<ConfigMap>,
    seen: &ConfigMap,
    node: &str,
    record: &Record,
) -> Result<bool, kube::Error> {
    // A plain struct can always be serialized.
    let record = serde_json::to_string(record).unwrap_or_default();
    let patch = json!({
        "metadata": { "resourceVersion": seen.metadata.resource_version },
        "data": { node: record },
    });
    match maps.patch(JOINED_CONFIG_MAP, &PatchParams::default(), &Patch::Merge(patch)).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
        Err(error) => Err(error),
    }
}

/// Reads a request at the time `now`, in seconds since 1970.
fn read(request: &CertificateSigningRequest, now: i64) -> Result<JoinRequest, String> {
    let spec = &request.spec;
    let token = spec.username.as_deref().and_then(|user| user.strip_prefix(TOKEN_USER_PREFIX));
    let Some(token) = token.filter(|_| is_in_group(spec, JOINING_GROUP)) else {
        return Err("it was not requested with a token for joining machines".into());
    };
    let created = request.metadata.creation_timestamp.as_ref();
    if created.is_some_and(|at| now - at.0.as_second() > i64::from(CERTIFICATE_WITHIN)) {
        // Otherwise a machine that gave up would be recorded as joined.
        return Err("the machine does not wait for it any more".into());
    }
    check_usages(spec, &["digital signature", "client auth"])?;
    let csr = Request::read(&spec.request.0)?;
    let node = csr.common_name.strip_prefix(NODE_USER_PREFIX).unwrap_or_default();
    csr.check_node(node)?;
    csr.check_client()?;
    let node = node_name(node).map_err(|error| error.to_string())?;
    let addresses = request.metadata.annotations.as_ref().and_then(|all| all.get(ADDRESS_ANNOTATION));
    let addresses = addresses.map_or("", |text| text).split(',').map(str::parse);
    let (address, second_address) = match addresses.collect::<Result<Vec<IpAddr>, _>>().as_deref() {
        Ok([only]) => (*only, None),
        Ok([first, second]) if first.is_ipv4() != second.is_ipv4() => (*first, Some(*second)),
        Ok(_) | Err(_) => {
            return Err(format!(
                "its annotation `{ADDRESS_ANNOTATION}` is not one address, or one of each family"
            ));
        }
    };
    let record = Record {
        address,
        second_address,
        may_control: is_in_group(spec, JOINING_CONTROLLER_GROUP),
        since: now,
        request: request.metadata.name.clone().unwrap_or_default(),
        token: Some(token.to_owned()),
    };
    record.addresses().try_for_each(|address| node_address(address).map(drop)).map_err(|e| e.to_string())?;
    Ok(JoinRequest { node, record })
}

/// Checks that no other node has the name or an address.
fn judge(
    node: &str,
    record: &Record,
    configured: &ConfiguredNodes,
    joined: &BTreeMap<String, Record>,
) -> Result<(), String> {
    let nodes = &configured.nodes;
    let taken: BTreeSet<_> = nodes.values().flat_map(|known| known.split(',').map(str::trim)).collect();
    if nodes.contains_key(node) || taken.contains(node) {
        return Err(format!("`{node}` is the name of a node of the configuration"));
    }
    let is_taken = |address: &IpAddr| taken.iter().any(|known| known.parse() == Ok(*address));
    if let Some(address) = record.addresses().find(is_taken) {
        return Err(format!("{address} is the address of a node of the configuration"));
    }
    let reserved = configured.reserved.as_ref();
    let reserved =
        reserved.ok_or("the cluster's reserved names and addresses are unknown: run `kayak up`")?;
    reserved.check(node, record.addresses(), record.may_control, joined.contains_key(node))?;
    if let Some(before) = joined.get(node).filter(|before| before.request != record.request) {
        let ago = record.since - before.since;
        if ago <= LEASE_SECONDS {
            return Err(format!(
                "`{node}` joined {ago} s ago, and its first heartbeat may be due: try again in a minute"
            ));
        }
        // The dead node may still be labelled, and have pods. The new machine would get their Secrets.
        if before.may_control && !record.may_control {
            return Err(format!(
                "`{node}` may be a controller, and this token is one for workers: take one of `kayak token create \
                 --controller`, or remove the node first (`kayak node remove {node}`)"
            ));
        }
    }
    for (other, theirs) in joined.iter().filter(|(name, _)| *name != node) {
        if let Some(address) = record.addresses().find(|address| theirs.addresses().any(|it| it == *address))
        {
            return Err(format!("{address} is the address of `{other}`, which joined before"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use kayak_core::base::names::RESERVED_KEY;
    use kube::api::ObjectMeta;
    use rcgen::{CertificateParams, DnType, SanType};

    use super::super::testing::{encode, params, spec};
    use super::*;

    /// A request like those of `kayak join`, with changes.
    fn request(
        change_csr: impl FnOnce(&mut CertificateParams),
        change: impl FnOnce(&mut CertificateSigningRequest),
    ) -> CertificateSigningRequest {
        let subject = [(DnType::OrganizationName, "system:nodes"), (DnType::CommonName, "system:node:attic")];
        let mut params = params(&subject);
        change_csr(&mut params);
        let (groups, usages) =
            (["system:bootstrappers", JOINING_GROUP], ["digital signature", "client auth"]);
        let mut request = CertificateSigningRequest {
            metadata: ObjectMeta {
                name: Some("asked".into()),
                annotations: Some([(ADDRESS_ANNOTATION.to_owned(), "192.0.2.7".to_owned())].into()),
                ..ObjectMeta::default()
            },
            spec: spec("system:bootstrap:abcdef", &groups, &usages, encode(&params)),
            status: None,
        };
        change(&mut request);
        request
    }

    #[test]
    fn token_is_good_for_a_nodes_certificate() {
        let join = read(&request(|_| (), |_| ()), 7).unwrap();
        assert_eq!(join.node, "attic");
        let address = [192, 0, 2, 7].into();
        let expected = Record {
            address,
            second_address: None,
            may_control: false,
            since: 7,
            request: "asked".into(),
            token: Some("abcdef".into()),
        };
        assert_eq!(join.record, expected);
        let at = |addresses: &str| {
            let annotation = (ADDRESS_ANNOTATION.to_owned(), addresses.to_owned());
            read(&request(|_| (), |it| it.metadata.annotations = Some([annotation].into())), 7)
        };
        let both = at("fd00::7,192.0.2.7").unwrap().record;
        assert_eq!(
            both,
            Record { address: "fd00::7".parse().unwrap(), second_address: Some(address), ..expected }
        );
        assert!(
            at("192.0.2.7,192.0.2.8").is_err()
                && at("192.0.2.7,::1").unwrap_err().contains("::1 is not an address")
        );
        let controller =
            request(|_| (), |it| it.spec.groups.as_mut().unwrap().push(JOINING_CONTROLLER_GROUP.into()));
        assert!(read(&controller, 7).unwrap().record.may_control);
    }

    #[test]
    fn token_is_not_good_for_other_certificates() {
        let named = |name: &'static str| {
            request(move |params| params.distinguished_name.push(DnType::CommonName, name), |_| ())
        };
        let in_group = |group: &'static str| {
            request(move |params| params.distinguished_name.push(DnType::OrganizationName, group), |_| ())
        };
        for (request, reason) in [
            (named("kubernetes-admin"), "subject"),
            (named("system:node:"), "not a valid node name"),
            (named("system:node:a.b"), "not a valid node name"),
            (in_group("system:masters"), "subject"),
            (request(|p| p.distinguished_name.push(DnType::CountryName, "XX"), |_| ()), "more than a group"),
            (
                request(|p| p.subject_alt_names = vec![SanType::IpAddress([192, 0, 2, 1].into())], |_| ()),
                "names or addresses of a server",
            ),
            (request(|_| (), |it| it.spec.usages.as_mut().unwrap().push("server auth".into())), "usages"),
            (request(|_| (), |it| it.spec.groups = Some(vec!["system:bootstrappers".into()])), "token"),
            (request(|_| (), |it| it.spec.username = Some("system:node:attic".into())), "token"),
            (request(|_| (), |it| it.metadata.annotations = None), "address"),
            (
                request(
                    |_| (),
                    |it| it.metadata.creation_timestamp = Some(Time(Timestamp::from_second(7 - 61).unwrap())),
                ),
                "does not wait",
            ),
            (
                request(
                    |_| (),
                    |it| {
                        it.metadata.annotations =
                            Some([(ADDRESS_ANNOTATION.into(), "127.0.0.1".into())].into());
                    },
                ),
                "127.0.0.1",
            ),
        ] {
            let error = read(&request, 7).unwrap_err();
            assert!(error.contains(reason), "`{reason}`: {error}");
        }
    }

    #[test]
    fn names_and_addresses_of_other_nodes_are_refused() {
        let reserved = r#"{"names":["kubernetes"],"ranges":["192.0.2.250/32","10.9.0.0/16"],"apiNames":[],"apiAddresses":[]}"#;
        let nodes = [("cp", "cp,192.0.2.1,fd00::1"), (RESERVED_KEY, reserved)];
        let nodes =
            ConfiguredNodes::read(nodes.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
        let record = |address, since, request: &str| Record {
            address,
            second_address: Some("fd00::7".parse().unwrap())
                .filter(|_| address == IpAddr::from([192, 0, 2, 7])),
            may_control: false,
            since,
            request: request.into(),
            token: None,
        };
        let joined = [("attic".to_owned(), record([192, 0, 2, 7].into(), 100, "first"))].into();
        let ask = |node: &str, address: IpAddr, since, request| {
            judge(node, &record(address, since, request), &nodes, &joined)
        };
        let judge = |node: &str, address: IpAddr| ask(node, address, 1000, "second");
        let attic = [192, 0, 2, 7].into();
        assert_eq!(ask("attic", attic, 101, "first"), Ok(()), "the same request again");
        assert!(ask("attic", attic, 140, "second").unwrap_err().contains("joined 40 s ago"));
        assert_eq!(ask("attic", attic, 141, "second"), Ok(()));
        assert_eq!(judge("cellar", [192, 0, 2, 8].into()), Ok(()));
        assert_eq!(judge("attic", [192, 0, 2, 7].into()), Ok(()), "the machine joins again");
        assert_eq!(judge("attic", [192, 0, 2, 9].into()), Ok(()), "it joins again with another address");
        let controls = |may_control, address| Record { may_control, ..record(address, 100, "first") };
        let controller = [("attic".to_owned(), controls(true, attic))].into();
        let takes_over = |may_control| {
            let record = Record { since: 1000, request: "second".into(), ..controls(may_control, attic) };
            super::judge("attic", &record, &nodes, &controller)
        };
        assert_eq!(takes_over(true), Ok(()));
        assert!(takes_over(false).unwrap_err().contains("token is one for workers"));
        assert!(judge("kubernetes", [192, 0, 2, 8].into()).unwrap_err().contains("`kubernetes` is reserved"));
        assert!(judge("cellar", [192, 0, 2, 250].into()).unwrap_err().contains("192.0.2.250"));
        assert!(judge("cellar", [10, 9, 0, 7].into()).is_err());
        assert!(judge("worker-1", [192, 0, 2, 8].into()).is_err());
        assert!(judge("cp", [192, 0, 2, 8].into()).is_err());
        assert!(judge("cellar", [192, 0, 2, 1].into()).is_err());
        assert!(judge("cellar", "fd00::1".parse().unwrap()).is_err());
        assert!(judge("cellar", [192, 0, 2, 7].into()).is_err());
        assert!(judge("cellar", "fd00::7".parse().unwrap()).unwrap_err().contains("`attic`"));
    }
}
