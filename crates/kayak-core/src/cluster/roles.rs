//! A controller of the configuration is a worker while its Node lacks the label of controllers: it is *demoted*. The assets
//! remember that, since nodes must start without an API.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Cluster, Node, ResolveError, Role};
use crate::base::names::WORKER_LABEL;
use crate::object::applied::Applied;

impl Cluster {
    /// Whether `controllers` counts a node, also if it is demoted.
    pub fn counts_as_controller(&self, node: &Node) -> bool {
        self.joined.is_none() && Role::of_node_name(&node.name) == Some(Role::Controller)
    }

    pub fn is_demoted(&self, node: &Node) -> bool {
        node.role == Role::Worker && self.counts_as_controller(node)
    }

    pub fn demoted(&self) -> BTreeSet<String> {
        self.nodes.iter().filter(|node| self.is_demoted(node)).map(|node| node.name.clone()).collect()
    }

    /// Makes workers of the named ones among the counted controllers, and controllers of the others.
    pub fn with_demoted(mut self, names: &BTreeSet<String>) -> Result<Self, ResolveError> {
        let mut nodes = std::mem::take(&mut self.nodes);
        for node in nodes.iter_mut().filter(|node| self.counts_as_controller(node)) {
            node.role = if names.contains(&node.name) { Role::Worker } else { Role::Controller };
        }
        self.nodes = nodes;
        match self.first_controller() {
            Some(_) => Ok(self),
            None => Err(ResolveError::AllDemoted(self.demoted().into_iter().collect())),
        }
    }

    /// Returns the nodes that are demoted once the cluster follows its Node objects, which are given by name.
    ///
    /// A kubelet registers its Node without the label, so only an object that kayak has applied demotes. Only the label
    /// promotes, since a node can change the rest of its object. One of the present controllers always stays.
    pub fn demoted_by(&self, objects: &BTreeMap<String, Value>) -> BTreeSet<String> {
        let label = &self.config.controller_label;
        let had = |object, name: &str, value: &str| {
            Applied::read(object).has(&format!(".metadata.labels.{name}"), &json!(value))
        };
        let is_demoted = |node: &&Node| match objects.get(&node.name) {
            Some(object) if object["metadata"]["labels"][&label.name] == *label.value => false,
            Some(object) if had(object, &label.name, &label.value) || had(object, WORKER_LABEL, "") => true,
            Some(_) | None => node.role == Role::Worker,
        };
        let one_stays = !self.controllers().all(|node| is_demoted(&node));
        let counted = self.nodes.iter().filter(|node| self.counts_as_controller(node));
        let demoted = counted.filter(is_demoted).filter(|node| one_stays || node.role == Role::Worker);
        demoted.map(|node| node.name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::resolve;
    use crate::render::access::facts;

    fn cluster(demoted: &[&str]) -> Cluster {
        let names = demoted.iter().map(|name| (*name).to_owned()).collect();
        resolve("controllers: 3\nworkers: 1\ncontrollerLabel: master=true")
            .unwrap()
            .with_demoted(&names)
            .unwrap()
    }

    /// Applies a cluster's Node objects, edits the named ones, and returns the demoted nodes.
    fn after(cluster: &Cluster, names: &[&str], edit: impl Fn(&mut Value)) -> Vec<String> {
        let nodes = facts(cluster).into_iter().filter(|object| object.id().kind == "Node");
        let mut objects: BTreeMap<_, _> =
            nodes.map(|node| (node.id().name, node.stamped_throughout().value().clone())).collect();
        for name in names {
            edit(&mut objects.get_mut(*name).unwrap()["metadata"]);
        }
        cluster.demoted_by(&objects).into_iter().collect()
    }

    fn unlabel(metadata: &mut Value) {
        metadata["labels"].as_object_mut().unwrap().remove("master");
    }

    #[test]
    fn label_demotes_and_promotes() {
        assert_eq!(after(&cluster(&[]), &["controller-0", "worker-0"], unlabel), ["controller-0"]);
        let demoted = cluster(&["controller-0"]);
        assert_eq!(demoted.first_controller().unwrap().name, "controller-1");
        assert_eq!(after(&demoted, &[], unlabel), ["controller-0"]);
        assert!(after(&demoted, &["controller-0"], |it| it["labels"]["master"] = json!("true")).is_empty());
    }

    #[test]
    fn node_that_registers_again_keeps_its_role() {
        let both = ["controller-1", "controller-2"];
        assert_eq!(after(&cluster(&["controller-2"]), &both, |it| *it = json!({})), ["controller-2"]);
        assert_eq!(cluster(&["controller-2"]).demoted_by(&BTreeMap::new()), ["controller-2".into()].into());
    }

    #[test]
    fn one_controller_stays() {
        let demoted = cluster(&["controller-0"]);
        assert_eq!(after(&demoted, &["controller-1", "controller-2"], unlabel), ["controller-0"]);
        let refused = resolve("controllers: 1").unwrap().with_demoted(&demoted.demoted());
        assert_eq!(refused, Err(ResolveError::AllDemoted(vec!["controller-0".into()])));
    }
}
