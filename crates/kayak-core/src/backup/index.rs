//! Compares the objects in two databases of etcd.

use std::collections::BTreeMap;

use serde::Serialize;

/// The prefix of the API server's keys.
pub const REGISTRY: &str = "/registry/";

/// Resources that change all the time.
const TRANSIENT: [&str; 5] = ["events", "leases", "masterleases", "peerserverleases", "ranges"];

/// Keys below [`REGISTRY`], such as `deployments/default/web`, with the revision of their last change.
pub type Index = BTreeMap<String, i64>;

/// What a restore does to objects.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Changes<'a> {
    pub created: Vec<&'a str>,
    pub reverted: Vec<&'a str>,
    pub deleted: Vec<&'a str>,
}

impl<'a> Changes<'a> {
    pub fn between(now: &'a Index, backup: &'a Index) -> Self {
        Self {
            created: lasting(backup).filter(|key| !now.contains_key(*key)).collect(),
            reverted: lasting(backup)
                .filter(|key| now.get(*key).is_some_and(|at| *at != backup[*key]))
                .collect(),
            deleted: lasting(now).filter(|key| !backup.contains_key(*key)).collect(),
        }
    }
}

pub fn count_by_resource(index: &Index) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for key in lasting(index) {
        *counts.entry(resource(key)).or_default() += 1;
    }
    counts
}

fn lasting(index: &Index) -> impl Iterator<Item = &str> {
    index.keys().map(String::as_str).filter(|key| !TRANSIENT.contains(&resource(key).as_str()))
}

/// Returns kubectl's name for the resource. Some keys have the names of Kubernetes' first versions.
fn resource(key: &str) -> String {
    let mut parts = key.split('/');
    match (parts.next().unwrap_or_default(), parts.next()) {
        ("minions", _) => "nodes".into(),
        ("controllers", _) => "replicationcontrollers".into(),
        ("services", Some("endpoints")) => "endpoints".into(),
        (group, Some(resource)) if group.contains('.') => format!("{resource}.{group}"),
        (resource, _) => resource.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_and_counts_leave_out_transient_objects() {
        let index = |keys: [(&str, i64); 4]| keys.map(|(key, revision)| (key.to_owned(), revision)).into();
        let now: Index =
            index([("minions/a", 1), ("pods/n/edited", 9), ("pods/n/new", 8), ("leases/n/a", 7)]);
        let backup: Index =
            index([("minions/a", 1), ("pods/n/edited", 2), ("x.io/cats/tom", 3), ("leases/n/a", 4)]);
        let changes = Changes {
            created: vec!["x.io/cats/tom"],
            reverted: vec!["pods/n/edited"],
            deleted: vec!["pods/n/new"],
        };
        assert_eq!(Changes::between(&now, &backup), changes);
        assert_eq!(count_by_resource(&backup).keys().collect::<Vec<_>>(), ["cats.x.io", "nodes", "pods"]);
    }
}
