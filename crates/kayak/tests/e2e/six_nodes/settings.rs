//! Settings change on a running cluster.

use super::{LOAD_BALANCER, READS_RESUME, wait_until_complete};
use crate::client::Poller;
use crate::cluster::Cluster;
use crate::control_plane::etcdctl;
use crate::measure::timed;
use crate::settings::{memory_limit, with_etcd_flag};

pub fn clients_are_answered_while_every_part_gets_new_settings(cluster: &Cluster) {
    let config = cluster.read_config();
    let client = Poller::start(cluster, Some(cluster.node_netns("worker-0")), LOAD_BALANCER);
    // Each restarts something else.
    for (part, changed) in [
        ("etcd", with_etcd_flag(&config, "max-wals: 3")),
        ("API servers", format!("{config}podSecurity: baseline\n")),
        ("kubelets", format!("{config}kubelet: {{ config: {{ maxPods: 60 }} }}\n")),
        ("all", format!("{config}profile: home\n")),
    ] {
        cluster.write_config(&changed);
        timed(&format!("(new settings: {part})"), || cluster.up());
        cluster.assert_plan_is_empty();
    }
    let smaller = config.replace("memory: 2Gi", "memory: 1Gi");
    cluster.write_config(&smaller);
    timed("(a restarted worker)", || cluster.up());
    assert_eq!(memory_limit(cluster, "worker-2"), "1073741824");
    let worker = cluster.get(&["node", "worker-2"]);
    assert!(worker["spec"]["unschedulable"].is_null(), "{worker}");

    // The first member does not start again, and the others keep the majority.
    cluster.write_config(&with_etcd_flag(&smaller, "no-such-flag: 1"));
    cluster.expect(1, &["up", "--config", cluster.config(), "--timeout", "60"], &["etcd", "no-such-flag"]);
    etcdctl(cluster, "controller-2", &["endpoint", "health"]);
    cluster.write_config(&config);
    timed("(the former settings)", || cluster.up());
    wait_until_complete(cluster);
    cluster.assert_plan_is_empty();
    let seen = client.stop();
    assert!(seen.gap < READS_RESUME, "no answer for {:?}: {:?}", seen.gap, seen.failures);
}

/// The last scenario of its stage: the others know the addresses.
pub fn all_nodes_get_new_addresses(cluster: &Cluster) {
    cluster.kubectl(&["create", "configmap", "moved"]);
    cluster.write_config(&cluster.read_config().replace("10.253.", "10.252."));
    cluster.expect(2, &["up", "--config", cluster.config()], &["kayak stop"]);
    cluster.kayak(&["stop"]);
    cluster.up();
    cluster.kubectl(&["get", "configmap", "moved"]);
    cluster.wait_for(&["get", "nodes", "-o", "wide"], |nodes| !nodes.contains("10.253."));
    crate::status::wait_until_healthy(cluster);
}
