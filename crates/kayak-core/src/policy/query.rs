//! The question of `kayak network check`, and its answer.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::Serialize;
use serde_json::Value;

use super::{Connection, Direction, End, Objects, Pod, Protocol, Verdict, evaluate};
use crate::object::list;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("`{0}` is neither `NAME`, `NAMESPACE/NAME` nor an IP address")]
    Name(String),
    #[error("`{0}` does not end with a port, as in `web:80`, `web:http` or `kube-system/kube-dns:53/udp`")]
    Port(String),
    #[error(
        "there is no running pod `{0}` on the pod network; policies do not apply to pods with `hostNetwork`"
    )]
    NoPod(String),
    #[error("there is neither a running pod on the pod network nor a Service `{0}`")]
    NoTarget(String),
    #[error("`{0}` has no port `{1}` for {2}")]
    NoPort(String, String, Protocol),
    #[error("the Service `{0}` has no endpoints; `kayak kubectl describe service` shows its selector")]
    NoEndpoints(String),
    #[error("`{0}` and `{1}` have no addresses of the same family")]
    Families(String, String),
}

/// A pod, a Service or any address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    Named { namespace: String, name: String },
    Address(IpAddr),
}

impl FromStr for Place {
    type Err = QueryError;

    fn from_str(text: &str) -> Result<Self, QueryError> {
        if let Ok(address) = text.trim_start_matches('[').trim_end_matches(']').parse() {
            return Ok(Self::Address(address));
        }
        let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
        let is_name = |name: &str| {
            !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-.".contains(&it))
        };
        if !is_name(namespace) || !is_name(name) {
            return Err(QueryError::Name(text.into()));
        }
        Ok(Self::Named { namespace: namespace.into(), name: name.into() })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named { namespace, name } => write!(f, "{namespace}/{name}"),
            Self::Address(address) => write!(f, "{address}"),
        }
    }
}

/// `PLACE:PORT`, with an optional `/PROTOCOL`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    place: Place,
    /// A number or a name.
    port: String,
    protocol: Protocol,
}

impl FromStr for Target {
    type Err = QueryError;

    fn from_str(text: &str) -> Result<Self, QueryError> {
        let invalid = || QueryError::Port(text.into());
        let (place, port) =
            text.rsplit_once(':').filter(|_| text.parse::<IpAddr>().is_err()).ok_or_else(invalid)?;
        let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        let is_valid =
            port.parse::<u16>().is_ok_and(|port| port > 0) || port.bytes().any(|it| it.is_ascii_lowercase());
        let protocol = protocol.parse().ok().filter(|_| is_valid).ok_or_else(invalid)?;
        Ok(Self { place: place.parse()?, port: port.into(), protocol })
    }
}

/// One connection with its verdicts. A Service has one for each of its endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Judged {
    /// A pod as `NAMESPACE/NAME`, or an address.
    pub from: String,
    pub to: String,
    pub address: IpAddr,
    pub port: u16,
    pub protocol: Protocol,
    pub allowed: bool,
    /// Whether a pod is reached from its own node, which policies never prevent.
    #[serde(rename = "fromOwnNode")]
    pub is_from_own_node: bool,
    pub egress: Verdict,
    pub ingress: Verdict,
}

/// The objects of the API that a question is answered from.
pub struct Facts {
    pub objects: Objects,
    pub services: Vec<Value>,
    pub endpoint_slices: Vec<Value>,
    pub nodes: Vec<Value>,
}

impl Facts {
    pub fn judge(&self, from: &Place, to: &Target) -> Result<Vec<Judged>, QueryError> {
        let sources = self.addresses(from).ok_or_else(|| QueryError::NoPod(from.to_string()))?;
        let mut judged = Vec::new();
        for (address, port) in self.destinations(to)? {
            let Some(source) = sources.iter().find(|it| it.is_ipv4() == address.is_ipv4()) else { continue };
            let (from, protocol) = (self.end(*source), to.protocol);
            let connection = Connection { from, to: self.end(address), protocol, port };
            let [ingress, egress] =
                Direction::BOTH.map(|direction| evaluate(&self.objects, &connection, direction));
            let is_from_own_node = connection.to.pod.is_some_and(|pod| self.is_of_node(*source, &pod.node));
            let name = |end: End<'_>| end.pod.map_or_else(|| end.address.to_string(), Pod::id);
            judged.push(Judged {
                from: name(from),
                to: name(connection.to),
                address,
                port,
                protocol,
                allowed: is_from_own_node || (egress.allows() && ingress.allows()),
                is_from_own_node,
                egress,
                ingress,
            });
        }
        if judged.is_empty() {
            return Err(QueryError::Families(from.to_string(), to.place.to_string()));
        }
        Ok(judged)
    }

    fn end(&self, address: IpAddr) -> End<'_> {
        End {
            address,
            pod: self.objects.pods.iter().map(AsRef::as_ref).find(|pod| pod.addresses.contains(&address)),
        }
    }

    fn is_of_node(&self, address: IpAddr, node: &str) -> bool {
        let nodes = self.nodes.iter().filter(|it| it["metadata"]["name"] == node);
        nodes
            .flat_map(|node| list(&node["status"]["addresses"]))
            .any(|it| it["address"] == address.to_string())
    }

    fn addresses(&self, place: &Place) -> Option<Vec<IpAddr>> {
        match place {
            Place::Address(address) => Some(vec![*address]),
            Place::Named { namespace, name } => {
                let pod =
                    self.objects.pods.iter().find(|pod| pod.namespace == *namespace && pod.name == *name)?;
                Some(pod.addresses.clone()).filter(|addresses| !addresses.is_empty())
            }
        }
    }

    /// A pod takes precedence over a Service of the same name.
    fn destinations(&self, target: &Target) -> Result<Vec<(IpAddr, u16)>, QueryError> {
        let Target { place, port, protocol } = target;
        let no_port = || QueryError::NoPort(place.to_string(), port.clone(), *protocol);
        let service = self.services.iter().find(|service| match place {
            Place::Address(address) => {
                list(&service["spec"]["clusterIPs"]).any(|it| *it == address.to_string())
            }
            Place::Named { namespace, name } => {
                service["metadata"]["namespace"] == *namespace
                    && service["metadata"]["name"] == *name
                    && self.addresses(place).is_none()
            }
        });
        let Some(service) = service else {
            let addresses = self.addresses(place).ok_or_else(|| QueryError::NoTarget(place.to_string()))?;
            let with_port = |address| {
                let named = || self.end(address).pod?.port(*protocol, port).next();
                Ok((address, port.parse().ok().or_else(named).ok_or_else(no_port)?))
            };
            return addresses.into_iter().map(with_port).collect();
        };
        let is_asked = |it: &&Value| {
            Protocol::of(it) == Some(*protocol)
                && (it["name"] == *port || port.parse().is_ok_and(|number: u64| it["port"] == number))
        };
        let name = list(&service["spec"]["ports"]).find(is_asked).ok_or_else(no_port)?["name"]
            .as_str()
            .unwrap_or_default();
        let endpoints = self.endpoints(&service["metadata"], name);
        if endpoints.is_empty() { Err(QueryError::NoEndpoints(place.to_string())) } else { Ok(endpoints) }
    }

    fn endpoints(&self, service: &Value, port: &str) -> Vec<(IpAddr, u16)> {
        let of_slice = |slice: &Value| {
            let metadata = &slice["metadata"];
            let is_own = metadata["namespace"] == service["namespace"]
                && metadata["labels"]["kubernetes.io/service-name"] == service["name"];
            let port =
                list(&slice["ports"]).find(|it| is_own && it["name"].as_str().unwrap_or_default() == port)?;
            let port = u16::try_from(port["port"].as_u64()?).ok()?;
            let addresses =
                list(&slice["endpoints"]).filter_map(|it| it["addresses"][0].as_str()?.parse().ok());
            Some(addresses.map(|address| (address, port)).collect::<Vec<_>>())
        };
        self.endpoint_slices.iter().filter_map(of_slice).flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn facts() -> Facts {
        let pod = |name: &str, address: &str| {
            json!({
                "metadata": { "namespace": "default", "name": name, "labels": { "app": name } },
                "spec": { "nodeName": "one", "containers": [{ "ports": [{ "name": "sql", "containerPort": 5432 }] }] },
                "status": { "podIPs": [{ "ip": address }] },
            })
        };
        let policy = json!({
            "metadata": { "namespace": "default", "name": "only-web" },
            "spec": {
                "podSelector": { "matchLabels": { "app": "db" } },
                "policyTypes": ["Ingress"],
                "ingress": [{ "from": [{ "podSelector": { "matchLabels": { "app": "web" } } }], "ports": [{ "port": "sql" }] }],
            },
        });
        let metadata = json!({ "namespace": "default", "name": "data", "labels": { "kubernetes.io/service-name": "data" } });
        Facts {
            objects: Objects::of(
                &[policy],
                &[],
                &[pod("web", "10.1.0.2"), pod("db", "10.1.0.3"), pod("other", "10.1.0.4")],
            ),
            services: vec![
                json!({ "metadata": metadata, "spec": { "clusterIPs": ["10.2.0.9"], "ports": [{ "port": 1 }] } }),
            ],
            endpoint_slices: vec![json!({
                "metadata": metadata, "ports": [{ "name": "", "port": 5432 }], "endpoints": [{ "addresses": ["10.1.0.3"] }],
            })],
            nodes: vec![
                json!({ "metadata": { "name": "one" }, "status": { "addresses": [{ "address": "192.0.2.2" }] } }),
            ],
        }
    }

    fn judge(from: &str, to: &str) -> Result<Judged, QueryError> {
        Ok(facts().judge(&from.parse()?, &to.parse()?)?.remove(0))
    }

    #[test]
    fn pods_services_and_addresses_lead_to_the_same_verdict() {
        let allowed = judge("web", "db:5432").unwrap();
        assert!(allowed.allowed && allowed.ingress.allowed_by == ["default/only-web"], "{allowed:?}");
        for to in ["default/db:sql", "10.1.0.3:5432/TCP", "data:1", "10.2.0.9:1"] {
            assert_eq!(judge("10.1.0.2", to).unwrap(), allowed, "{to}");
        }
        for (from, to) in
            [("other", "data:1"), ("web", "db:5432/udp"), ("web", "db:80"), ("192.0.2.3", "db:sql")]
        {
            let denied = judge(from, to).unwrap();
            assert!(!denied.allowed && denied.ingress.isolated_by == ["default/only-web"], "{denied:?}");
        }
        assert!(judge("192.0.2.2", "db:80").unwrap().allowed && judge("db", "db:80").unwrap().allowed);
    }

    #[test]
    fn mistakes_are_named() {
        for (from, to, message) in [
            ("web", "db", "does not end with a port"),
            ("web", "db:70000", "does not end with a port"),
            ("web", "db:80/icmp", "does not end with a port"),
            ("web", "fd00::80", "does not end with a port"),
            ("a/b/c", "db:80", "is neither"),
            ("gone", "db:80", "no running pod `default/gone`"),
            ("web", "gone:80", "nor a Service `default/gone`"),
            ("web", "db:http", "no port `http` for tcp"),
            ("web", "data:5432", "no port `5432`"),
            ("web", "[fd00::1]:80", "same family"),
        ] {
            let error = judge(from, to).unwrap_err().to_string();
            assert!(error.contains(message), "{from} {to}: {error}");
        }
    }
}
