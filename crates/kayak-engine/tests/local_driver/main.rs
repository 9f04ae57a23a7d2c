//! Tests the local driver on this machine with the real bundle. Containers, bridge and rules must be gone afterwards.
//!
//! Needs root and a built bundle (`kayak bundle build`); run with `--ignored`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod machine;

use std::net::TcpStream;
use std::time::{Duration, Instant};

use camino::Utf8Path;
use kayak_bundle::Bundle;
use kayak_core::plan::ContainerState;
use kayak_engine::driver::{Driver as _, ExecIo, FileContent, NodeFile};

use crate::machine::{Machine, Outside};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a built bundle"]
async fn node_lifecycle_leaves_nothing() {
    let machine = Machine::new("t-drv-life", 77).await;
    let one = machine.id("one");
    machine.driver.prepare(&machine.cluster(false)).await.unwrap();
    assert_eq!(machine.driver.state(&one).await.unwrap(), ContainerState::Absent);
    machine.driver.create(&machine.node("one", 11)).await.unwrap();
    assert_eq!(machine.driver.state(&one).await.unwrap(), ContainerState::Stopped);

    let key = Utf8Path::new("/etc/kubernetes/pki/key");
    let file =
        NodeFile { path: key.into(), content: FileContent::Regular { bytes: b"secret".into(), mode: 0o600 } };
    machine.driver.put(&one, &[file]).await.unwrap();

    machine.driver.start(&one).await.unwrap();
    let started = machine.started("one").await;
    machine.driver.start(&one).await.unwrap();
    assert_eq!(machine.started("one").await, started);

    assert_eq!(
        machine.sh("one", "cat /etc/kubernetes/pki/key; stat -c ' %a' /etc/kubernetes/pki/key; exit 7").await,
        (7, "secret 600".into())
    );
    assert_eq!(
        machine.sh("one", "cat /proc/sys/kernel/hostname; test -x /usr/bin/kayak && echo has kayak").await.1,
        "one\nhas kayak"
    );
    assert_eq!(machine.sh("one", "cat /proc/1/comm").await.1, "bash");
    let (_, mounts) = machine.sh("one", "cat /proc/1/mountinfo").await;
    for point in ["/", "/var", "/etc/kubernetes", "/run", "/tmp"] {
        let line = mounts.lines().find(|line| line.split(' ').nth(4) == Some(point));
        assert!(line.is_some_and(|line| line.contains(" shared:")), "{point} in\n{mounts}");
    }

    machine.sh("one", "echo written > /etc/file; echo gone > /run/file; echo kept > /var/file; mkdir /sys/fs/cgroup/*/inner").await;
    machine.driver.stop(&one).await.unwrap();
    assert_eq!(machine.driver.state(&one).await.unwrap(), ContainerState::Stopped);
    machine.driver.start(&one).await.unwrap();
    assert_eq!(
        machine.sh("one", "cat /etc/file /run/file 2>/dev/null; cat /var/file").await.1,
        "written\nkept"
    );
    let written = machine.driver.written(&one).await.unwrap();
    assert_eq!(written.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), ["/etc/file", "/var/file"]);
    assert_eq!(machine.driver.get(&one, "/var/file".into()).await.unwrap().unwrap(), b"kept\n");
    assert_eq!(machine.driver.get(&one, "/var/absent".into()).await.unwrap(), None);
    assert!(machine.driver.get(&one, "/etc/passwd".into()).await.is_err());
    assert_eq!(machine.driver.console(&one).await.unwrap(), "up\nup");

    machine.driver.remove(&one).await.unwrap();
    assert_eq!(machine.driver.state(&one).await.unwrap(), ContainerState::Absent);
    machine.driver.remove(&one).await.unwrap();
    machine.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a built bundle"]
async fn programs_may_stop_reading_their_input() {
    let machine = Machine::new("t-drv-exec", 78).await;
    machine.driver.prepare(&machine.cluster(false)).await.unwrap();
    machine.up("one", 11).await;
    let input = vec![b'x'; 8 << 20];
    for (script, said) in [
        ("wc -c", "8388608\n"),
        // runc passes the signal of the closed pipe on to the program, which may not have written yet what it read.
        ("trap '' PIPE; head -c 3", "xxx"),
    ] {
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let io = ExecIo::Streams { stdin: &mut input.as_slice(), stdout: &mut stdout, stderr: &mut stderr };
        let command = ["bash", "-c", script].map(str::to_owned);
        let code = machine.driver.exec(&machine.id("one"), &command, io).await.unwrap();
        assert_eq!((code, String::from_utf8(stdout).unwrap().as_str()), (0, said));
    }
    machine.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a built bundle"]
async fn nodes_without_egress_only_reach_each_other() {
    let machine = Machine::new("t-drv-net", 79).await;
    machine.driver.prepare(&machine.cluster(false)).await.unwrap();
    machine.up("one", 11).await;
    machine.up("two", 12).await;
    let listener = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
    let port = listener.local_addr().unwrap().port();

    let connect = |to: &str, port: u16| format!("timeout 5 bash -c '</dev/tcp/{to}/{port}' 2>&1");
    // Nothing listens on port 4: a refused connection has reached the node.
    let (_, said) = machine.sh("one", &connect("10.253.79.12", 4)).await;
    assert!(said.contains("Connection refused"), "{said}");
    let from_host = TcpStream::connect_timeout(&"10.253.79.11:4".parse().unwrap(), Duration::from_secs(5));
    assert_eq!(from_host.unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);

    // The machine itself, by its address on the bridge and by any other; the test networks of RFC 5737; a pod and a
    // service that do not exist. All are rejected without a timeout.
    for to in ["10.253.79.1", "192.0.2.2", "198.51.100.1", "10.254.79.130"] {
        let begin = Instant::now();
        let (code, said) = machine.sh("one", &connect(to, port)).await;
        assert!(code != 0 && code != 124 && !said.contains("Connection refused"), "{to}: {code} {said}");
        assert!(begin.elapsed() < Duration::from_secs(4));
    }
    // The machine does not route packets for missing pods and services to other networks.
    for to in ["10.254.79.5:80", "10.254.79.130:80"] {
        let sent = TcpStream::connect_timeout(&to.parse().unwrap(), Duration::from_secs(5));
        assert_eq!(sent.unwrap_err().kind(), std::io::ErrorKind::HostUnreachable);
    }
    machine.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a built bundle"]
async fn remains_of_a_killed_run_are_found_and_removed() {
    const LIMIT: &str = "/proc/sys/fs/inotify/max_user_instances";
    let machine = Machine::new("t-drv-cut", 80).await;
    let limit = std::fs::read(LIMIT).unwrap();
    machine.driver.prepare(&machine.cluster(false)).await.unwrap();
    machine.up("killed", 11).await;
    machine.up("lost", 12).await;
    machine.up("stuck", 13).await;
    machine.driver.cut_power(&[machine.id("killed")]).await.unwrap();
    // A running container that runc does not know, without files.
    std::fs::remove_dir_all(machine.paths.run.join("t-drv-cut/runc/lost")).unwrap();
    std::fs::remove_dir_all(machine.paths.state.join("t-drv-cut/nodes/lost")).unwrap();
    // A container without specification and with a truncated state.
    std::fs::remove_file(machine.paths.state.join("t-drv-cut/nodes/stuck/local.json")).unwrap();
    std::fs::write(machine.paths.run.join("t-drv-cut/runc/stuck/state.json"), "{").unwrap();

    assert_eq!(machine.driver.nodes("t-drv-cut").await.unwrap(), ["killed", "lost", "stuck"]);
    assert_eq!(machine.driver.state(&machine.id("killed")).await.unwrap(), ContainerState::Stopped);
    assert_eq!(machine.driver.state(&machine.id("lost")).await.unwrap(), ContainerState::Stopped);
    machine.driver.start(&machine.id("killed")).await.unwrap();
    assert_eq!(machine.sh("killed", "echo here").await.1, "here");

    // Only control groups and the bridge are left of the cluster.
    std::fs::remove_dir_all(&machine.paths.state).unwrap();
    std::fs::remove_dir_all(&machine.paths.run).unwrap();
    // The driver's record of it was deleted, too.
    if std::fs::read(LIMIT).unwrap() != limit {
        std::fs::write(LIMIT, limit).unwrap();
    }
    assert!(machine.driver.clusters().unwrap().contains(&"t-drv-cut".to_owned()));
    machine.end().await;
}

/// Starts containerd, replaces an image of the bundle by one of an old bundle.
const AGE: &str = r#"
    setsid containerd > /run/log 2>&1 &
    until grep -q 'successfully booted' /run/log; do sleep 0.05; done
    ctr() { command ctr -n k8s.io images "$@"; }
    ctr rm --sync $(ctr list -q | grep coredns) &&
        ctr import --no-unpack --label io.cri-containerd.pinned=pinned /var/old.tar &&
        read -r _ _ digest _ < <(ctr list 'name=="kayak.local/old:v1"' | tail -n 1) &&
        ctr tag --local kayak.local/old:v1 "kayak.local/old@$digest"
"#;

fn write_old_image(archive: &Utf8Path) {
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = format!(
        r#"{{"architecture":"{architecture}","os":"linux","rootfs":{{"type":"layers","diff_ids":[]}}}}"#
    );
    let index = r#"[{"Config":"config.json","RepoTags":["kayak.local/old:v1"],"Layers":[]}]"#;
    let mut tar = tar::Builder::new(std::fs::File::create(archive).unwrap());
    for (name, content) in [("config.json", config.as_str()), ("manifest.json", index)] {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, name, content.as_bytes()).unwrap();
    }
    tar.finish().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a built bundle"]
async fn nodes_get_the_images_of_the_bundle_also_after_an_upgrade() {
    let machine = Machine::new("t-drv-store", 81).await;
    let bundle = Bundle::open(&machine.paths.cache.join("bundle")).unwrap();
    machine.driver.prepare_images().await.unwrap();
    machine.driver.prepare(&machine.cluster(false)).await.unwrap();
    machine.driver.create(&machine.node("one", 11)).await.unwrap();
    let var = machine.driver.directory(&machine.id("one"), "/var".into()).unwrap();
    let list = var.join("lib/containerd/kayak-images");
    let images = std::fs::read(&list).unwrap();
    std::fs::remove_file(&list).unwrap();
    machine.driver.create(&machine.node("one", 11)).await.unwrap();
    assert_eq!(std::fs::read(&list).unwrap(), images, "they were imported again");
    machine.driver.start(&machine.id("one")).await.unwrap();
    std::fs::remove_file(&list).unwrap();
    write_old_image(&var.join("old.tar"));
    let (code, said) = machine.sh("one", AGE).await;
    assert_eq!(code, 0, "{said}");
    machine.driver.load_images(&machine.id("one")).await.unwrap();
    assert_eq!(std::fs::read(&list).unwrap(), images);
    let pinned = machine.driver.images(&machine.id("one")).await.unwrap();
    assert!(!pinned.iter().any(|name| name.contains("/old")), "{pinned:?}");
    let (code, said) = machine.sh("one", "ctr -n k8s.io images check").await;
    assert_eq!(code, 0);
    for image in bundle.images().iter().filter(|image| !image.reference().contains("/node:")) {
        let line = said.lines().find(|line| line.starts_with(image.reference()));
        assert!(line.is_some_and(|line| line.contains("complete") && line.ends_with("true")), "{said}");
    }
    machine.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a built bundle"]
async fn interrupted_starts_are_completed_by_the_next() {
    let machine = Machine::new("t-drv-part", 82).await;
    machine.driver.prepare(&machine.cluster(false)).await.unwrap();
    machine.driver.create(&machine.node("one", 11)).await.unwrap();
    let one = machine.id("one");
    let mut cut = 0;
    for timeout in (0..150).step_by(5) {
        let start = machine.driver.start(&one);
        if tokio::time::timeout(Duration::from_millis(timeout), start).await.is_err() {
            cut += 1;
            // Every other time, remove the node next.
            if cut % 2 == 0 {
                machine.driver.remove(&one).await.unwrap();
                assert_eq!(machine.driver.state(&one).await.unwrap(), ContainerState::Absent);
                machine.driver.create(&machine.node("one", 11)).await.unwrap();
            }
        }
        machine.driver.start(&one).await.unwrap();
        assert_eq!(machine.sh("one", "echo here").await.1, "here");
        machine.driver.stop(&one).await.unwrap();
    }
    assert!(cut > 5);
    machine.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a built bundle"]
async fn nodes_with_egress_are_masqueraded() {
    let forwards = || std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap();
    let before = forwards();
    let machine = Machine::new("t-drv-out", 83).await;
    machine.driver.prepare(&machine.cluster(true)).await.unwrap();
    machine.up("one", 11).await;
    let outside = Outside::new(&machine.root());
    let probe = |to: &str| format!("timeout 3 bash -c '</dev/tcp/{to}/4' 2>&1");

    // The outside network has no route to the node, only to the machine.
    let (_, said) = machine.sh("one", &probe("10.253.84.2")).await;
    assert!(said.contains("Connection refused"), "{said}");
    outside.run("ip", &["route", "add", "10.253.83.0/24", "via", "10.253.84.1"]);
    assert_eq!(outside.run("bash", &["-c", &probe("10.253.83.11")]), 124);
    let (code, _) = machine.sh("one", &probe("10.254.83.130")).await;
    assert_eq!(code, 1, "a service that does not exist is refused at once");

    machine.driver.prepare(&machine.cluster(false)).await.unwrap();
    let (_, said) = machine.sh("one", &probe("10.253.84.2")).await;
    assert!(!said.contains("Connection refused"), "{said}");
    machine.driver.prepare(&machine.cluster(true)).await.unwrap();
    drop(outside);
    machine.end().await;
    assert_eq!(forwards(), before);
}
