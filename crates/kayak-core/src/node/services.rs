//! Services of the type `LoadBalancer`: what agents know of them. docs/decisions/services.md has the design.

mod assign;
mod publish;

pub use assign::{Facts, assign};
pub use publish::{publish_rules, publish_table, published_udp};

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::config::Network;
use crate::join::Record;
use crate::node::sockets::Listener;
use crate::object::list;

/// The annotation of a Node with its [`FreePorts`], as JSON.
pub const PORTS_ANNOTATION: &str = "kayak/free-ports";
/// The condition of a Service with its [`Assignment`]. Users who edit a Service cannot write its status.
const CONDITION: &str = "kayak/LoadBalancer";
/// The condition's message before the name of the node.
const THROUGH: &str = "traffic enters through the node ";

/// Ends the reason that every new Service has for a moment.
const UNCHECKED: &str = "has not checked the ports yet";

/// Where the addresses of Services come from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    Disabled,
    /// Services share the addresses of the nodes.
    #[default]
    Nodes,
    /// Each Service gets its own address, which one node announces.
    Pool(Vec<IpAddr>),
    /// Services share the addresses of these interfaces. The machine forwards each port to one node.
    Publish(Vec<String>),
}

impl Mode {
    pub fn of(network: &Network) -> Self {
        match &network.load_balancer {
            settings if !settings.enabled => Self::Disabled,
            settings if !settings.addresses.is_empty() => Self::Pool(settings.pool()),
            _ if !network.publish.is_empty() => Self::Publish(network.publish.clone()),
            _ => Self::Nodes,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Assignment {
    #[default]
    Unassigned,
    /// With the reason.
    Pending(String),
    Ready {
        addresses: Vec<IpAddr>,
        /// The node that gets the traffic, unless the addresses are those of nodes.
        node: Option<String>,
    },
}

impl Assignment {
    pub fn addresses(&self) -> &[IpAddr] {
        if let Self::Ready { addresses, .. } = self { addresses } else { &[] }
    }

    pub fn node(&self) -> Option<&str> {
        if let Self::Ready { node, .. } = self { node.as_deref() } else { None }
    }
}

/// A Service as `kayak status` and `kayak audit` list it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// Such as `80/tcp`.
    pub ports: Vec<String>,
    pub assignment: Assignment,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Port {
    number: u16,
    /// In lower case.
    protocol: String,
    on_nodes: Option<u16>,
}

impl Port {
    fn name(&self) -> String {
        format!("{}/{}", self.number, self.protocol)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub namespace: String,
    pub name: String,
    pub assignment: Assignment,
    uid: String,
    version: String,
    created: String,
    ports: Vec<Port>,
    /// Whether the ports are still those for which it got its addresses.
    has_same_ports: bool,
    /// For each address family, whether it is IPv4.
    families: Vec<bool>,
    /// `externalTrafficPolicy: Local`.
    is_local: bool,
    /// `loadBalancerIP`.
    requested: Option<IpAddr>,
    /// `loadBalancerSourceRanges`; `None` allows all clients.
    sources: Option<Vec<IpNet>>,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().into()
}

fn parse<T: std::str::FromStr>(value: &Value) -> Option<T> {
    value.as_str()?.trim().parse().ok()
}

impl Service {
    /// Reads a LoadBalancer Service. Returns `None` if it belongs to another controller.
    pub fn of(object: &Value) -> Option<Self> {
        let (metadata, spec, status) = (&object["metadata"], &object["spec"], &object["status"]);
        let ingress = &status["loadBalancer"]["ingress"];
        let assignment = match list(&status["conditions"]).find(|it| it["type"] == CONDITION) {
            _ if spec["loadBalancerClass"].is_string() => return None,
            None if ingress[0].is_object() => return None,
            None => Assignment::Unassigned,
            Some(condition) if condition["status"] == "True" => Assignment::Ready {
                addresses: list(ingress).filter_map(|it| parse(&it["ip"])).collect(),
                node: text(&condition["message"]).strip_prefix(THROUGH).map(str::to_owned),
            },
            Some(condition) => Assignment::Pending(text(&condition["message"])),
        };
        let number = |value: &Value| u16::try_from(value.as_u64()?).ok();
        let port = |it: &Value| {
            Some(Port {
                number: number(&it["port"])?,
                protocol: text(&it["protocol"]).to_lowercase(),
                on_nodes: number(&it["nodePort"]),
            })
        };
        let names = |ports| list(ports).filter_map(port).map(|it| it.name()).collect::<Vec<_>>();
        Some(Self {
            namespace: text(&metadata["namespace"]),
            name: text(&metadata["name"]),
            assignment,
            uid: text(&metadata["uid"]),
            version: text(&metadata["resourceVersion"]),
            created: text(&metadata["creationTimestamp"]),
            ports: list(&spec["ports"]).filter_map(port).collect(),
            has_same_ports: names(&spec["ports"]) == names(&ingress[0]["ports"]),
            families: list(&spec["ipFamilies"]).map(|family| family == "IPv4").collect(),
            is_local: spec["externalTrafficPolicy"] == "Local",
            requested: parse(&spec["loadBalancerIP"]),
            sources: spec["loadBalancerSourceRanges"]
                .as_array()
                .map(|all| all.iter().filter_map(parse).collect()),
        })
    }

    /// `NAMESPACE/NAME`.
    pub fn id(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Whether the status has this assignment already.
    pub fn has(&self, assignment: &Assignment) -> bool {
        self.assignment == *assignment && (self.has_same_ports || assignment.addresses().is_empty())
    }

    /// Whether one of its EndpointSlices has a ready pod, and every client may connect.
    pub fn answers_all_clients(&self, slices: &[Value]) -> bool {
        self.sources.is_none() && slices.iter().filter_map(Endpoints::of).any(|it| !it.nodes.is_empty())
    }

    pub fn summary(&self) -> Summary {
        Summary {
            name: self.id(),
            ports: self.ports.iter().map(Port::name).collect(),
            assignment: self.assignment.clone(),
        }
    }

    /// Returns the strategic merge patch that stores an assignment, and the Event that reports it. The API refuses the patch if
    /// the Service has changed. `now` is in RFC 3339.
    pub fn patch_and_event(&self, assignment: &Assignment, now: &str) -> (Value, Value) {
        let (status, kind, reason, message) = match assignment {
            Assignment::Unassigned => {
                ("False", "Normal", "Released", "`network.loadBalancer` is disabled".into())
            }
            Assignment::Pending(reason) if reason.ends_with(UNCHECKED) => {
                ("False", "Normal", "Waiting", reason.clone())
            }
            Assignment::Pending(reason) => ("False", "Warning", "NoAddress", reason.clone()),
            Assignment::Ready { node: None, .. } => {
                ("True", "Normal", "Assigned", "it has the addresses of nodes".into())
            }
            Assignment::Ready { node: Some(node), .. } => {
                ("True", "Normal", "Assigned", format!("{THROUGH}{node}"))
            }
        };
        let condition = if *assignment == Assignment::Unassigned {
            json!({ "type": CONDITION, "$patch": "delete" })
        } else {
            json!({ "type": CONDITION, "status": status, "reason": reason, "message": message, "lastTransitionTime": now })
        };
        let ports: Vec<_> = self
            .ports
            .iter()
            .map(|it| json!({ "port": it.number, "protocol": it.protocol.to_uppercase() }))
            .collect();
        let ingress: Vec<_> =
            assignment.addresses().iter().map(|ip| json!({ "ip": ip, "ports": ports })).collect();
        let Self { namespace, name, uid, version, .. } = self;
        // A user who keeps editing the Service must not delay the withdrawal of its addresses.
        let is_withdrawn = ingress.is_empty() && !self.assignment.addresses().is_empty();
        let patch = json!({
            "metadata": if is_withdrawn { json!({}) } else { json!({ "resourceVersion": version }) },
            "status": { "conditions": [condition], "loadBalancer": { "ingress": ingress } },
        });
        let event = json!({
            "metadata": { "generateName": format!("{name}-") },
            "involvedObject": { "apiVersion": "v1", "kind": "Service", "namespace": namespace, "name": name, "uid": uid },
            "source": { "component": "kayak" },
            "type": kind, "reason": reason, "message": message, "firstTimestamp": now, "lastTimestamp": now,
        });
        (patch, event)
    }
}

/// For each port of a Service, such as `80/tcp`, whether no program listens there.
pub type FreePorts = BTreeMap<String, bool>;

/// The addresses of a node or machine, which Services may share with its programs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    pub addresses: Vec<IpAddr>,
    pub ports: FreePorts,
}

impl Host {
    pub fn new(addresses: Vec<IpAddr>, listeners: &[Listener], services: &[Service]) -> Self {
        let is_here =
            |it: &&Listener| it.address.ip().is_unspecified() || addresses.contains(&it.address.ip());
        let name = |it: &Listener| format!("{}/{}", it.address.port(), it.protocol);
        let used: BTreeSet<_> = listeners.iter().filter(is_here).map(name).collect();
        let ports = services.iter().flat_map(|service| &service.ports);
        Self { ports: ports.map(|port| (port.name(), !used.contains(&port.name()))).collect(), addresses }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub host: Host,
    is_ready: bool,
    is_cordoned: bool,
    is_excluded: bool,
}

impl Node {
    /// Reads a Node. Returns `None` while it has no address.
    pub fn of(object: &Value) -> Option<Self> {
        let (metadata, status) = (&object["metadata"], &object["status"]);
        let internal = list(&status["addresses"]).filter(|it| it["type"] == "InternalIP");
        let addresses: Vec<_> = internal.filter_map(|it| parse(&it["address"])).collect();
        let ports =
            serde_json::from_str(&text(&metadata["annotations"][PORTS_ANNOTATION])).unwrap_or_default();
        (!addresses.is_empty()).then(|| Self {
            name: text(&metadata["name"]),
            host: Host { addresses, ports },
            is_ready: list(&status["conditions"]).any(|it| it["type"] == "Ready" && it["status"] == "True"),
            is_cordoned: object["spec"]["unschedulable"] == true,
            is_excluded: metadata["labels"]["node.kubernetes.io/exclude-from-external-load-balancers"]
                .is_string(),
        })
    }
}

/// Reads the approved addresses of nodes from the ConfigMap of configured nodes, or from that of joined ones. In its Node, a
/// kubelet can claim any address.
pub fn approved_addresses(data: BTreeMap<String, String>) -> BTreeMap<String, Vec<IpAddr>> {
    let addresses = |text: String| match serde_json::from_str::<Record>(&text) {
        Ok(record) => record.addresses().collect(),
        Err(_) => text.split(',').filter_map(|name| name.parse().ok()).collect(),
    };
    data.into_iter().map(|(node, text)| (node, addresses(text))).collect()
}

/// The nodes with ready pods of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints {
    /// `NAMESPACE/NAME`.
    service: String,
    nodes: BTreeSet<String>,
}

impl Endpoints {
    /// Reads an EndpointSlice. Returns `None` if it belongs to no Service.
    pub fn of(slice: &Value) -> Option<Self> {
        let name = slice["metadata"]["labels"]["kubernetes.io/service-name"].as_str()?;
        let ready = list(&slice["endpoints"]).filter(|it| it["conditions"]["ready"] != false);
        Some(Self {
            service: format!("{}/{name}", text(&slice["metadata"]["namespace"])),
            nodes: ready.map(|it| text(&it["nodeName"])).collect(),
        })
    }
}

#[cfg(test)]
mod tests;
