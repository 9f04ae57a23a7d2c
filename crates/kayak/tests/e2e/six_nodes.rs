//! The shared cluster of three controllers and three workers.

pub mod api_rollout;
pub mod faults;
pub mod nodes;
pub mod pods;
pub mod power_loss;
pub mod settings;

use serde_json::Value;

use crate::cluster::{Cluster, FIRST, eventually};
use crate::control_plane::etcdctl;
use crate::measure::timed;
use crate::web;

pub const CONTROLLERS: [&str; 3] = [FIRST, "controller-1", "controller-2"];
pub const WORKERS: [&str; 3] = ["worker-0", "worker-1", "worker-2"];
/// The node agent's load balancer for the API.
const LOAD_BALANCER: &str = "127.0.0.1:7443";
const VIP: &str = "10.253.50.250";
const SETTINGS: &str = "  loadBalancer: { addresses: [10.253.50.240] }\n\
controllers: 3\nworkers: 3\nnodes:\n  - { name: worker-2, memory: 2Gi }\n\
                        api: { vip: 10.253.50.250 }\n";

/// How long clients of a load balancer may get no response when a controller is lost.
const READS_RESUME: std::time::Duration = std::time::Duration::from_secs(3);

/// Brings the cluster up, with a web server on each node.
pub fn bring_up() -> Cluster {
    let cluster = Cluster::new("e2e-fleet", 50, SETTINGS);
    timed("(`up` of six nodes)", || cluster.up());
    web::start_on_nodes(&cluster, &nodes());
    cluster
}

pub fn nodes() -> Vec<&'static str> {
    CONTROLLERS.into_iter().chain(WORKERS).collect()
}

fn other_controllers(node: &str) -> Vec<&'static str> {
    CONTROLLERS.into_iter().filter(|other| *other != node).collect()
}

/// The controllers' addresses for clients outside the nodes.
pub fn api_addresses(cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.list(&["nodes", "-l", "node-role.kubernetes.io/control-plane"]);
    let address =
        |node: &Value| node["status"]["addresses"][0]["address"].as_str().unwrap().to_owned() + ":6443";
    nodes.iter().map(address).collect()
}

/// The status of a controller's member of etcd.
fn member(cluster: &Cluster, node: &str) -> Value {
    let status = etcdctl(cluster, node, &["endpoint", "status", "--write-out=json"]);
    serde_json::from_str::<Value>(&status).unwrap()[0]["Status"].clone()
}

/// Grows with each election of etcd's leader.
pub fn raft_term(cluster: &Cluster) -> u64 {
    member(cluster, FIRST)["raftTerm"].as_u64().unwrap()
}

/// The controller whose member leads etcd, and the member's id.
fn leader(cluster: &Cluster) -> (&'static str, u64) {
    eventually("etcd's leader", || {
        let leads = |node: &'static str| {
            let status = member(cluster, node);
            let id = status["header"]["member_id"].as_u64()?;
            (status["leader"].as_u64() == Some(id)).then_some((node, id))
        };
        CONTROLLERS.into_iter().find_map(leads).ok_or_else(|| "none".to_owned())
    })
}

/// Waits until all nodes are Ready, and three members of etcd vote and follow the same leader.
fn wait_until_complete(cluster: &Cluster) {
    eventually("three voting members", || {
        let list = etcdctl(cluster, FIRST, &["member", "list", "--write-out=json"]);
        let members = serde_json::from_str::<Value>(&list).unwrap()["members"].clone();
        let voters = members.as_array().unwrap().iter().filter(|member| member["isLearner"] != true).count();
        let leaders = CONTROLLERS.map(|node| member(cluster, node)["leader"].as_u64().unwrap_or(0));
        let is_complete = members.as_array().unwrap().len() == 3 && voters == 3;
        let is_agreed = leaders[0] != 0 && leaders.iter().all(|leader| *leader == leaders[0]);
        if is_complete && is_agreed { Ok(()) } else { Err(format!("{members}, leaders {leaders:?}")) }
    });
    cluster.kubectl(&[&["wait", "--for=condition=Ready", "--timeout=90s", "node"], &nodes()[..]].concat());
}
