//! Upgrades, and the way back.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::json;

use crate::client::{Client, Poller};
use crate::cluster::{Cluster, FIRST, Running, eventually, expect, scratch, succeed};
use crate::measure::record;
use crate::pivot::poll_in_pod;
use crate::processes::KUBELET;
use crate::status::wait_until_healthy;
use crate::takeover::{self, Host};
use crate::writer::without_failed_requests;
use crate::{six_nodes, web};

/// Copies kayak with another description of a component, which takes no compiler and no linker. `byte` follows `before`.
fn patched_kayak(before: &str, byte: u8) -> String {
    let mut program = std::fs::read(env!("CARGO_BIN_EXE_kayak")).unwrap();
    let places: Vec<_> =
        (0..program.len()).filter(|at| program[*at..].starts_with(before.as_bytes())).collect();
    assert!(!places.is_empty(), "kayak does not contain `{before}`");
    for at in places {
        program[at + before.len()] = byte;
    }
    write_program("newer-kayak", &program)
}

/// The image differs in its entry point, which pods do not use.
fn kayak_with_other_etcd() -> String {
    patched_kayak("entrypoint: [/usr/local/bin/etc", b'D')
}

pub fn controller_that_joined_gets_a_new_image_of_etcd() {
    let lan = takeover::lan();
    let [first, attic] =
        [(FIRST, "192.0.2.11"), ("attic", "192.0.2.12")].map(|(node, at)| Host::new(&lan, node, at, 46));
    first.cluster.up();
    attic.join_as_controller(&first.cluster);
    let image = |node| {
        first
            .cluster
            .wait_for(&["-n", "kube-system", "get", "pod", node, "-o", "jsonpath={..imageID}"], |it| {
                !it.is_empty()
            })
    };
    for kayak in [kayak_with_other_etcd().as_str(), env!("CARGO_BIN_EXE_kayak")] {
        let before = image("etcd-attic");
        succeed(&mut first.cluster.command_of(kayak, &["bundle", "build"]));
        first.cluster.up();
        eventually("the same new image on both", || match ["etcd-attic", "etcd-controller-0"].map(image) {
            [one, other] if one == other && one != before => Ok(()),
            both => Err(format!("{both:?}")),
        });
        wait_until_healthy(&first.cluster);
    }
}

pub fn etcd_gets_a_new_image_without_a_lost_request(cluster: &Cluster) {
    let images = || {
        cluster.kube_system(&[
            "get",
            "pods",
            "-l",
            "app.kubernetes.io/name=etcd",
            "-o",
            "jsonpath={..imageID}",
        ])
    };
    let newer = kayak_with_other_etcd();
    for (change, kayak) in [("new-etcd", newer.as_str()), ("former-etcd", env!("CARGO_BIN_EXE_kayak"))] {
        let before = images();
        succeed(&mut cluster.command_of(kayak, &["bundle", "build"]));
        without_failed_requests(cluster, change, || drop(cluster.up()));
        eventually("another image", || {
            let now = images();
            if now.split(' ').any(|image| before.contains(image)) { Err(now) } else { Ok(()) }
        });
    }
}

/// Copies kayak with another digest, as another build of the same sources has.
pub fn rebuilt_kayak() -> String {
    write_program("rebuilt-kayak", &[std::fs::read(env!("CARGO_BIN_EXE_kayak")).unwrap(), vec![0]].concat())
}

fn write_program(name: &str, program: &[u8]) -> String {
    let path = scratch().join(name);
    std::fs::write(&path, program).unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
    path.to_str().unwrap().to_owned()
}

pub fn interrupted_upgrade_continues_and_is_undone_without_a_lost_request(cluster: &Cluster) {
    let newer = kayak_with_newer_pause();
    let upgrade = |arguments: &[&str]| cluster.command_of(&newer, &[&["upgrade"], arguments].concat());
    let sandbox =
        || cluster.script(FIRST, "grep -o 'pause:v1.0.[01]' /etc/kubernetes/containerd/config.toml | uniq");
    let pods = cluster.containers_started();
    let (inside, outside) = (poll_in_pod(cluster), Poller::start(cluster, None, &cluster.api()));

    let request = "GET /api/v1/namespaces?watch=1&fieldSelector=metadata.name%3Dupgraded";
    let mut watch = Client::new(cluster).send(&cluster.api(), request, "", Duration::from_secs(10)).unwrap();
    let kubelet = cluster.process(FIRST, KUBELET);
    give_older_image(cluster, FIRST);

    expect(
        0,
        &mut upgrade(&["plan"]),
        &["load pause:v1.0.1", "none of your pods restarts", "every step can be undone"],
    );
    succeed(&mut upgrade(&["--until", "images", "--output", "json"]));
    assert_eq!(sandbox().trim(), "pause:v1.0.0");
    succeed(&mut upgrade(&["--output", "json"]));
    assert_eq!(sandbox().trim(), "pause:v1.0.1");
    assert_agent_is(cluster, FIRST, &newer);
    assert_ne!(cluster.process(FIRST, KUBELET), kubelet);
    assert_is_snapshot(&cluster.directory().join("previous/etcd.db"));
    succeed(&mut upgrade(&["undo", "--yes", "--output", "json"]));
    assert_eq!(sandbox().trim(), "pause:v1.0.0");
    assert_agent_is(cluster, FIRST, env!("CARGO_BIN_EXE_kayak"));
    cluster.assert_plan_is_empty();
    cluster.kubectl(&["create", "namespace", "upgraded"]);
    assert!(watch.line().unwrap().is_some_and(|event| event.contains("ADDED")), "the connection has ended");
    cluster.kubectl(&["delete", "namespace", "upgraded", "--wait=false"]);

    outside.stop().assert_no_failures("the client outside, during an upgrade");
    inside.stop().assert_no_failures("the client in a pod, during an upgrade");
    assert_eq!(cluster.containers_started(), pods, "restarted pods");
}

/// pause is the smallest image.
fn kayak_with_newer_pause() -> String {
    patched_kayak("nowhere else.\nversion: v1.0.", b'1')
}

/// Needs three controllers and three workers.
pub fn killed_upgrade_continues_within_disruption_budgets(cluster: &Cluster) {
    let newer = kayak_with_newer_pause();
    let upgrade =
        |flags: &[&str]| cluster.command_of(&newer, &[&["--output=json", "upgrade"], flags].concat());
    cluster.kubectl(&["create", "deployment", "guarded", "--image=e2e.local/web:docker"]);
    cluster.kubectl(&["rollout", "status", "deployment/guarded", "--timeout=60s"]);
    let guarded = &*cluster.kubectl(&["get", "pods", "-l", "app=guarded", "-o", "jsonpath={..nodeName}"]);
    for node in ["controller-1", guarded] {
        give_older_image(cluster, node);
    }
    let budget = ["create", "poddisruptionbudget", "stays", "--selector=app=guarded", "--min-available=1"];
    cluster.kubectl(&budget);
    let kubelet = cluster.process(guarded, KUBELET);
    without_failed_requests(cluster, "killed-upgrade", || {
        for step in ["on `controller-0`", "drain", "programs of `controller-1`", "programs of `controller-2`"]
        {
            let mut run = Running(upgrade(&[]).stdout(Stdio::piped()).spawn().unwrap());
            let events = BufReader::new(run.0.stdout.take().unwrap()).lines().map(Result::unwrap);
            let mut steps = events.filter(|event| event.contains("step-started"));
            assert!(steps.any(|event| event.contains(step)), "no step `{step}`: {:?}", run.0.wait());
        }
        expect(1, &mut upgrade(&["--timeout=30"]), &["disruption budget stays needs 1"]);
        assert_eq!(cluster.process(guarded, KUBELET), kubelet);
        cluster.kubectl(&["delete", "poddisruptionbudget", "stays"]);
        succeed(&mut upgrade(&[]));
        assert_ne!(cluster.process(guarded, KUBELET), kubelet);
        for node in six_nodes::nodes() {
            assert_agent_is(cluster, node, &newer);
        }
        succeed(&mut upgrade(&["undo", "--yes"]));
    });
    assert_eq!(cluster.kubectl(&["get", "nodes", "-o", "jsonpath={..unschedulable}"]), "");
    cluster.kubectl(&["delete", "deployment", "guarded"]);
    cluster.assert_plan_is_empty();
}

pub fn rehearsal_reports_what_the_api_server_cannot_read(cluster: &Cluster) {
    let key = "/registry/podtemplates/default/unreadable";
    cluster.expect(0, &["upgrade", "rehearse"], &["reads all"]);
    cluster.kayak(&["etcd", "ctl", "put", key, r#"{"apiVersion":"v0","kind":"PodTemplate"}"#]);
    cluster.expect(1, &["upgrade", "rehearse"], &["does not read", "podtemplates"]);
    cluster.kayak(&["etcd", "ctl", "del", key]);
    wait_until_healthy(cluster);
}

/// Makes a node look as if an earlier version had created it.
fn give_older_image(cluster: &Cluster, node: &str) {
    give_older_kubelet(cluster, node);
    let record = cluster.directory().join("nodes").join(node).join("local.json");
    std::fs::write(&record, std::fs::read_to_string(&record).unwrap().replace("/node:v1.", "/node:v0."))
        .unwrap();
}

/// Makes the kubelet's program differ from that of the bundle.
pub fn give_older_kubelet(cluster: &Cluster, node: &str) {
    cluster.script(
        node,
        "cd /usr/local/bin && cp kubelet old && echo >> old && touch -r kubelet old && mv old kubelet",
    );
}

pub fn assert_agent_is(cluster: &Cluster, node: &str, program: &str) {
    let agent = format!("/proc/{}/exe", cluster.process(node, "/usr/bin/kayak agent").as_raw_nonzero());
    assert!(std::fs::read(agent).unwrap() == std::fs::read(program).unwrap(), "the agent is not {program}");
}

/// A snapshot has whole sectors, and a SHA-256 digest behind them.
fn assert_is_snapshot(path: &Path) {
    let file = path.metadata().unwrap();
    assert_eq!((file.len() % 512, file.permissions().mode() & 0o777), (32, 0o600));
}

pub fn one_node_gets_each_minor_version_and_returns() {
    let cluster = Cluster::new("e2e-upgrade", 40, "kubernetes: '1.35'\n");
    assert_eq!(change_minor_versions(&cluster), 0, "restarted pods");
}

pub fn controllers_get_each_minor_version_and_return() {
    let settings = "kubernetes: '1.35'\ncontrollers: 3\nworkers: 2\napi: { vip: 10.253.41.250 }\n";
    change_minor_versions(&Cluster::new("e2e-upgrades", 41, settings));
}

/// Upgrades twice, and undoes the second upgrade. Returns how many pods of the user restarted.
fn change_minor_versions(cluster: &Cluster) -> usize {
    cluster.up();
    cluster.load_web_image();
    web::deploy(cluster);
    let mut restarted = 0;
    for (from, to) in [("1.35", "1.36"), ("1.36", "1.37")] {
        cluster.write_config(&cluster.read_config().replace(from, to));
        cluster.expect(0, &["upgrade", "rehearse", "--config", cluster.config()], &["reads all"]);
        restarted += change_version(cluster, &["upgrade", "--config", cluster.config()], [from, to]);
    }
    restarted + change_version(cluster, &["upgrade", "undo", "--yes"], ["1.37", "1.36"])
}

fn change_version(cluster: &Cluster, command: &[&str], [from, to]: [&str; 2]) -> usize {
    let (change, before) =
        (format!("from-{from}-to-{to}").replace('.', "-"), cluster.containers_started_in("default"));
    without_failed_requests(cluster, &change, || eprintln!("{}", cluster.expect(0, command, &[])));
    let version = cluster.kubectl(&["get", "--raw", "/version"]);
    assert!(version.contains(&format!("v{to}.")), "{version}");
    let nodes =
        cluster.kubectl(&["get", "nodes", "-o", "jsonpath={.items[*].status.nodeInfo.kubeletVersion}"]);
    assert!(nodes.split(' ').all(|kubelet| kubelet.starts_with(&format!("v{to}."))), "{nodes}");
    web::deploy(cluster);
    eventually("the name of a Service", || web::answers_by_name(cluster));
    wait_until_healthy(cluster);
    let now = cluster.containers_started_in("default");
    let restarted = now.iter().filter(|(pod, started)| before.get(*pod) != Some(started)).count();
    let pods =
        json!({ "cluster": cluster.name, "change": change, "userPods": now.len(), "restarted": restarted });
    record(&pods.to_string());
    restarted
}
