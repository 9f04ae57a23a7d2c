//! Tables of storage and of LoadBalancer Services.

use std::collections::BTreeMap;

use kayak_core::node::services::Summary;
use kayak_core::plan::look::Storage;

use super::table;

pub(super) fn storage(nodes: &BTreeMap<String, Storage>) -> Vec<String> {
    let gigabytes = |bytes: u64| format!("{}.{} GB", bytes / 1_000_000_000, bytes / 100_000_000 % 10);
    let rows = nodes.iter().map(|(node, it)| {
        [
            node.clone(),
            it.volumes.to_string(),
            gigabytes(it.capacity),
            gigabytes(it.used),
            gigabytes(it.available),
        ]
    });
    table(["STORAGE", "VOLUMES", "CAPACITY", "USED", "AVAILABLE"], rows)
}

pub fn services(services: &[Summary]) -> Vec<String> {
    let rows = services.iter().map(|Summary { name, ports, assignment }| {
        let addresses =
            assignment.addresses().iter().map(ToString::to_string).reduce(|all, one| format!("{all}, {one}"));
        [
            name.clone(),
            addresses.unwrap_or("pending".into()),
            ports.join(", "),
            assignment.node().unwrap_or_default().into(),
        ]
    });
    table(["SERVICE", "ADDRESSES", "PORTS", "THROUGH"], rows)
}
