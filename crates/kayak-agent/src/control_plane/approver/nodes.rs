//! The names and addresses of the cluster's nodes, from ConfigMaps that no node can write.

use std::collections::BTreeMap;

use kayak_core::base::names::{CANDIDATES_KEY, RESERVED_KEY};
use kayak_core::cluster::{Node, Role};
use kayak_core::join::Record;
use kayak_core::render::reserved::Reserved;

/// The nodes in the cluster's configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ConfiguredNodes {
    /// Each node's names and addresses, separated by commas.
    pub(super) nodes: BTreeMap<String, String>,
    /// What no joining machine may have. Absent in format 1.
    pub(super) reserved: Option<Reserved>,
    /// The workers with `mayControl`.
    candidates: Vec<Node>,
}

impl ConfiguredNodes {
    pub(super) fn read(mut data: BTreeMap<String, String>) -> Self {
        let reserved = data.remove(RESERVED_KEY);
        let reserved = reserved.and_then(|text| serde_json::from_str(&text).ok());
        let candidates = data.remove(CANDIDATES_KEY).and_then(|text| serde_json::from_str(&text).ok());
        Self { nodes: data, reserved, candidates: candidates.unwrap_or_default() }
    }

    /// Returns a node if it may become a controller, by the configuration or by the token with which it joined.
    pub(super) fn candidate(&self, name: &str, joined: &BTreeMap<String, Record>) -> Option<Node> {
        if self.nodes.contains_key(name) {
            return self.candidates.iter().find(|node| node.name == name).cloned();
        }
        let &Record { address, second_address, .. } = joined.get(name).filter(|record| record.may_control)?;
        Some(Node { name: name.into(), role: Role::Worker, address, second_address })
    }

    /// Returns the joined nodes without those that have a reserved name or address. They may have joined before it was
    /// reserved.
    pub(super) fn admissible(&self, joined: &BTreeMap<String, Record>) -> BTreeMap<String, Record> {
        let is_admissible = |node: &str, record: &Record| {
            let reserved = self.reserved.as_ref();
            reserved.is_none_or(|reserved| {
                reserved.check(node, record.addresses(), record.may_control, true).is_ok()
            })
        };
        let admissible = joined.iter().filter(|(node, record)| is_admissible(node, record));
        admissible.map(|(node, record)| (node.clone(), record.clone())).collect()
    }

    /// Returns the names and addresses of all nodes. The configuration overrides the records of `joined` nodes.
    pub(super) fn with(&self, joined: &BTreeMap<String, Record>) -> BTreeMap<String, String> {
        let joined = joined.iter().map(|(node, record)| {
            let known = record.addresses().fold(node.clone(), |known, address| format!("{known},{address}"));
            (node.clone(), known)
        });
        joined.chain(self.nodes.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use kayak_core::join::records;

    use super::*;

    #[test]
    fn only_the_configuration_or_a_token_for_controllers_lets_a_node_control() {
        let data =
            |pairs: [(&str, &str); 3]| pairs.map(|(key, text)| (key.to_owned(), text.to_owned())).into();
        let candidates = r#"[{"name":"worker-0","role":"worker","address":"192.0.2.1"}]"#;
        let configured =
            ConfiguredNodes::read(data([("worker-0", ""), ("worker-1", ""), (CANDIDATES_KEY, candidates)]));
        let record = |may| format!(r#"{{"address":"192.0.2.7","mayControl":{may},"since":7,"request":"a"}}"#);
        let joined = records(&data([
            ("attic", &record(true)),
            ("cellar", &record(false)),
            ("worker-1", &record(true)),
        ]));
        let address = |name| configured.candidate(name, &joined).map(|node| node.address.to_string());
        assert_eq!(["worker-0", "attic"].map(|name| address(name).unwrap()), ["192.0.2.1", "192.0.2.7"]);
        assert_eq!(["worker-1", "cellar", "unknown"].map(address), [None, None, None]);
    }
}
