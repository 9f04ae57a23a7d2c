//! What earlier versions of kayak wrote is still read. `formats/N` holds files as a kayak of format N wrote them.

use kayak_core::base::format;
use kayak_core::cluster::Cluster;
use kayak_core::node::checkpoint::generation::Record;
use kayak_core::node::{NodeConfig, Status};
use kayak_core::render::invitation::Invitation;

macro_rules! recorded {
    ($path:literal) => {
        include_bytes!(concat!("formats/", $path))
    };
}

#[test]
fn clusters_of_format_1_are_read() {
    let cluster: Cluster = format::read(recorded!("1/cluster.json")).unwrap();
    assert_eq!(cluster.nodes.len(), 2);
    assert!(cluster.images.kubernetes.contains("kubernetes"));
}

#[test]
fn node_configurations_of_format_1_are_read() {
    let controller: NodeConfig = format::read(recorded!("1/controller.json")).unwrap();
    assert_eq!(controller.frontends[0].component, "kube-apiserver");
    let worker: NodeConfig = format::read(recorded!("1/worker.json")).unwrap();
    assert!(!worker.units.is_empty());
}

#[test]
fn node_configurations_of_format_2_are_read() {
    let controller: NodeConfig = format::read(recorded!("2/controller.json")).unwrap();
    assert!(controller.controller.unwrap().images.is_none());
}

#[test]
fn invitations_of_format_1_are_read() {
    let invitation: Invitation = format::read(recorded!("1/invitation.json")).unwrap();
    assert_eq!(invitation.controllers.len(), 1);
}

#[test]
fn status_of_agents_of_format_1_is_read() {
    let status: Status = serde_json::from_slice(recorded!("1/status.json")).unwrap();
    assert!(status.frontends["kube-apiserver"].iter().any(|instance| instance.ready));
    assert_eq!(status.units["kubelet"].reason.as_deref(), Some("it does not answer"));
    assert_eq!(status.checkpoints["kube-scheduler"].remedy.as_deref(), Some("kayak up"));
}

#[test]
fn checkpoints_of_format_1_are_read() {
    let record: Record = format::read(recorded!("1/checkpoint.json")).unwrap();
    assert!(record.files.contains_key("pod.json"));
}
