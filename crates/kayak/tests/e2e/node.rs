//! A node and its agent: units, listeners, images, and the kubelet's serving certificate.

use kayak_core::node::UnitStatus;
use kayak_core::node::sockets::{Owner, Protocol, SocketRow};
use rustix::process::Signal;

use crate::certificate_requests::{ambiguous, manifest, request};
use crate::cluster::{Cluster, FIRST, eventually, expect, succeed};
use crate::drill::drill;
use crate::processes::{AGENT, CONTAINERD, KUBELET};

const KUBELET_CONFIG: &str = "/etc/kubernetes/kubelet/config.yaml";

pub fn changed_kubelet_configuration_restarts_only_the_kubelet(cluster: &Cluster) {
    let others = || [CONTAINERD, AGENT].map(|unit| cluster.process(FIRST, unit));
    let (before, containers) = (others(), cluster.containers_started());
    let kubelet = || -> UnitStatus { cluster.agent_status(FIRST).units["kubelet"].clone() };
    let replace = |command: &str| {
        let new = format!("{KUBELET_CONFIG}.new");
        cluster.script(FIRST, &format!("{command} {KUBELET_CONFIG} > {new} && mv {new} {KUBELET_CONFIG}"));
    };
    let capacity = ["get", "node", FIRST, "-o", "jsonpath={.status.capacity.pods}"];
    replace("sed '$a maxPods: 109'");
    // Reported at once, so that a check right after the write waits for the restart.
    let status = kubelet();
    let names_file = |reason: &String| reason.contains(KUBELET_CONFIG);
    assert!(!status.ready && status.reason.as_ref().is_some_and(names_file), "{status:?}");
    cluster.wait_for(&capacity, |pods| pods == "109");
    replace("sed '/^maxPods: 109$/d'");
    cluster.wait_for(&capacity, |pods| pods == "110");
    let status = eventually("the kubelet", || {
        let status = kubelet();
        if status.ready { Ok(status) } else { Err(format!("{status:?}")) }
    });
    assert!(status.last_end.as_ref().is_some_and(names_file), "{status:?}");
    assert_eq!(others(), before);
    assert_eq!(cluster.containers_started(), containers);
}

pub fn every_listener_has_an_owner_and_a_narrow_address(cluster: &Cluster) {
    let list = cluster.shell(FIRST, &["kayak", "sockets", "--output=json"]);
    let sockets: Vec<SocketRow> = serde_json::from_str(&list).unwrap();
    let owners = |address: &str| {
        let is_at = |it: &&SocketRow| it.protocol == Protocol::Tcp && it.address.to_string() == address;
        let socket = sockets.iter().find(is_at).unwrap_or_else(|| panic!("{address} is not in {list}"));
        socket.processes.iter().map(|process| process.owner.clone()).collect::<Vec<_>>()
    };
    assert_eq!(owners(&cluster.api()), [Owner::Unit("agent".into())]);
    assert_eq!(owners("127.0.0.1:10248"), [Owner::Unit("kubelet".into())]);
    let etcd = owners("127.0.0.1:2379");
    assert!(matches!(&etcd[..], [Owner::Container { pod, .. }] if pod == "etcd-controller-0"), "{etcd:?}");
    for socket in &sockets {
        assert!(!socket.address.ip().is_unspecified(), "a wildcard address: {socket:?}");
        let is_unknown = socket.processes.iter().any(|process| matches!(process.owner, Owner::Cgroup(_)));
        assert!(!is_unknown, "an unknown owner: {socket:?}");
    }
}

/// Nothing could pull them again if the kubelet deleted them on a full disk.
pub fn bundled_images_are_pinned(cluster: &Cluster) {
    let list = cluster.shell(FIRST, &["ctr", "--namespace=k8s.io", "images", "ls"]);
    let is_bundled = |line: &&str| line.starts_with("kayak.local/") && !line.contains(":other ");
    let images: Vec<_> = list.lines().filter(is_bundled).collect();
    let by_digest = images.iter().filter(|line| line.contains("@sha256:")).count();
    assert!(by_digest >= 5 && images.len() >= 2 * by_digest, "each by its tag and its digest: {list}");
    assert!(images.iter().all(|line| line.contains("io.cri-containerd.pinned=pinned")), "{list}");
}

/// Without its first certificate, which was issued directly, the kubelet requests one.
pub fn serving_certificates_are_approved_for_own_names_only(cluster: &Cluster) {
    assert_malformed_requests_are_refused(cluster);
    let certificate = "/var/lib/kubelet/pki/kubelet-server-current.pem";
    cluster.shell(FIRST, &["rm", "-f", certificate]);
    cluster.signal(FIRST, KUBELET, Signal::TERM);
    cluster.wait_for(&["get", "certificatesigningrequests", "--no-headers"], |list| {
        list.lines().any(|line| line.contains("kubelet-serving") && line.contains("Approved,Issued"))
    });
    eventually("the new certificate", || {
        let output = cluster.command(&["node", "shell", FIRST, "--", "test", "-s", certificate]).output();
        if output.unwrap().status.success() { Ok(()) } else { Err("it is not written".into()) }
    });
    // Logs are read through the kubelet's port, and the API server verifies the certificate.
    cluster.wait_for(&["logs", "client"], |log| log.starts_with("started"));
}

fn assert_malformed_requests_are_refused(cluster: &Cluster) {
    let own = request("/O=system:nodes/CN=system:node:controller-0", Some("DNS:controller-0"));
    let api = request("/O=system:nodes/CN=system:node:controller-0", Some("DNS:kubernetes"));
    let create = |metadata: &str, text: &str| {
        let manifest = manifest(metadata, "kubelet-serving", "server auth", text);
        let as_node = ["--as=system:node:controller-0", "--as-group=system:nodes", "create", "-f"];
        cluster.kubectl_command(&[&as_node[..], &[manifest.to_str().unwrap()]].concat())
    };
    for text in [ambiguous(&own, &api), format!("{own}{api}"), format!("A: b\n{own}")] {
        expect(1, &mut create("{ generateName: e2e-two- }", &text), &["is not exactly one PEM block"]);
    }
    // A name that needs escaping in a URL, and a time that not all decoders can read.
    let late = "managedFields: [{ manager: e2e, operation: Update, apiVersion: certificates.k8s.io/v1, \
                time: '9999-12-31T23:59:59Z', fieldsType: FieldsV1, fieldsV1: { 'f:metadata': { 'f:labels': {} } } }]";
    for metadata in ["{ name: '! a b' }", &format!("{{ name: e2e-late, {late} }}")] {
        succeed(&mut create(metadata, &api));
    }
    let denied = "jsonpath={range .items[*]}{.metadata.name}: {.status.conditions[?(@.type=='Denied')].message}{'\\n'}{end}";
    cluster.wait_for(&["get", "certificatesigningrequests", "-o", denied], |list| {
        ["! a b", "e2e-late"].iter().all(|name| list.contains(&format!("{name}: `kubernetes` is not a name")))
    });
    succeed(&mut create("{ name: e2e-good }", &own));
    let issued = ["get", "certificatesigningrequest", "e2e-good", "-o", "jsonpath={.status.certificate}"];
    cluster.wait_for(&issued, |certificate| !certificate.is_empty());
    cluster.kubectl(&["delete", "certificatesigningrequests", "--all"]);
}

/// Redirects connections to the API, as the rules of kube-proxy and of the CNI plugin `portmap` can. The node's own
/// connections must not follow them.
pub fn killed_units_restart_without_their_containers(cluster: &Cluster) {
    let chain = |hook: &str| {
        format!(
            "chain {hook} {{ type nat hook {hook} priority -100; tcp dport {{ 6443, 7443 }} redirect to :9; }};"
        )
    };
    let table = format!("table inet by_hand {{ {} {} }}", chain("prerouting"), chain("output"));
    cluster.shell(FIRST, &["nft", &table]);
    let before = cluster.containers_started();
    drill(cluster, &["containerd", "kubelet", "agent"]);
    assert_eq!(cluster.containers_started(), before);
    cluster.shell(FIRST, &["nft", "delete table inet by_hand"]);
}

pub fn killed_api_server_and_etcd_restart(cluster: &Cluster) {
    drill(cluster, &["kube-apiserver", "etcd"]);
}
