//! Machines with a real Docker Engine or Podman.

use std::fs;
use std::process::Command;
use std::time::Instant;

use kayak_engine::host::dirs::Dirs;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::lan::{Lan, NOBODY, address, boot_with_bundle};
use super::{ATTIC, NAME, assert_nothing_is_left, config, wait_until_healthy};
use crate::cluster::{eventually, succeed};
use crate::machine::{Machine, PACKAGES};
use crate::measure::record;
use crate::{terraform, web};

/// Debian's Podman needs the last two for its default network.
const ENGINES: &str = ",docker.io,podman,iptables,iproute2";
const NAS: u8 = 13;

/// Boots a machine whose Docker listens with TLS, as docs/machines.md recommends. The laptop gets its client.
fn nas(lan: &Lan) -> Machine {
    let mut machine = lan.machine_with("nas", NAS, &format!("{PACKAGES}{ENGINES}"));
    let mut ca = CertificateParams::new([]).unwrap();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "Docker's CA");
    let (ca, key) = (
        CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap(),
        KeyPair::generate().unwrap(),
    );
    let certificate = CertificateParams::new([address(NAS)]).unwrap().signed_by(&key, &ca).unwrap();
    fs::create_dir(lan.home.join(".docker")).unwrap();
    std::os::unix::fs::chown(lan.home.join(".docker"), Some(NOBODY), None).unwrap();
    for (name, pem) in [("ca", ca.pem()), ("cert", certificate.pem()), ("key", key.serialize_pem())] {
        machine.write(&format!("/etc/docker/{name}.pem"), &pem);
        lan.append(&format!(".docker/{name}.pem"), &pem);
    }
    let files = ["cacert=/etc/docker/ca", "cert=/etc/docker/cert", "key=/etc/docker/key"];
    let flags = files.map(|file| format!("--tls{file}.pem")).join(" ");
    machine.write(
        "/etc/default/docker",
        &format!("DOCKER_OPTS=--host=tcp://{}:2376 --tlsverify {flags}\n", address(NAS)),
    );
    lan.write_program("docker", &format!("exec {}/usr/bin/docker \"$@\"", machine.root().display()));
    machine.boot();
    machine
}

fn assert_engines_are_empty(machine: &Machine) {
    for engine in ["docker", "podman"] {
        for list in [&["ps", "--all"][..], &["images"], &["volume", "ls"]] {
            assert_eq!(machine.run(&[&[engine], list, &["--quiet"]].concat()), "", "{engine} {list:?}");
        }
    }
    // Docker has a containerd, too.
    machine.run(&["systemctl", "stop", "docker.socket", "docker", "containerd"]);
    assert_nothing_is_left(machine);
}

pub fn docker_and_ssh_machines_form_one_cluster() {
    let lan = Lan::new();
    let (mut attic, mut nas) = (lan.machine("attic", 10), nas(&lan));
    boot_with_bundle(&mut attic);
    let item =
        |ports: &str| format!("name: nas, connect: 'docker://192.0.2.13', controllers: 2, ports: [{ports}]");
    let cluster = lan.cluster(NAME, "state", &config(&[ATTIC, &item("")]));
    let start = Instant::now();
    cluster.up();
    record(&format!("first `up` with Docker, with the whole bundle: {:.0?}", start.elapsed()));
    cluster.assert_up_changes_nothing();
    let nodes = ["controller-0", "controller-1"];
    web::start_on_nodes(&cluster, &nodes);
    web::assert_all_found_by_name(&cluster, &nodes);

    cluster.write_config(&config(&[ATTIC, &item("'192.0.2.13:80'")]));
    cluster.expect(2, &["up", "--config", cluster.config()], &["needs other ports or mounts", "kayak stop"]);
    cluster.kayak(&["stop"]);
    cluster.up();
    cluster.kubectl(&[
        "expose",
        "pod",
        "web-controller-0",
        "--name=published",
        "--type=LoadBalancer",
        "--port=80",
        "--target-port=8080",
    ]);
    let page = || eventually("the page on the LAN", || lan.netns.run(|| web::fetch("192.0.2.13:80")));
    page();

    nas.cut_power();
    nas.boot();
    wait_until_healthy(&cluster);
    page();

    // The same machine in other ways.
    let context = ["docker", "context", "create", "nas", "--docker", "host=ssh://root@192.0.2.13"];
    succeed(&mut cluster.program(&context));
    for connect in ["docker+ssh://root@192.0.2.13'", "docker:nas', address: '192.0.2.13'"] {
        cluster.write_config(&config(&[
            ATTIC,
            &item("'192.0.2.13:80'").replace("docker://192.0.2.13'", connect),
        ]));
        cluster.up();
    }
    drop(cluster);
    assert_engines_are_empty(&nas);
}

/// With Docker, kayak itself is the image of a release.
pub fn driver_runs_a_cluster_in_the_local_engine() {
    let lan = Lan::new();
    let nas = nas(&lan);
    nas.install_kayak();
    let cache = nas.root().join("root/.cache/kayak");
    nas.copy_cache(&cache);
    // The local driver has to unpack the bundle, too.
    for unpacked in ["rootfs", "store"] {
        fs::remove_dir_all(cache.join(unpacked)).unwrap();
    }
    let mut image = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/release-image"));
    image.arg(env!("CARGO_BIN_EXE_kayak")).arg(Dirs::from_env().cache.join("bundle"));
    succeed(image.arg("kayak:e2e").arg(nas.root().join("root/image.tar")));
    nas.run(&["docker", "load", "--input=/root/image.tar"]);
    let in_docker =
        "docker run --rm -i -v /var/run/docker.sock:/var/run/docker.sock -v kayak:/var/lib/kayak kayak:e2e";
    for (engine, program) in [("local", "kayak"), ("docker", in_docker), ("podman", "kayak")] {
        let kayak = |arguments: &str| {
            let script =
                format!("printf 'driver: {engine}\nnetwork: {{ egress: false }}' | {program} {arguments}");
            succeed(&mut nas.plain_command(&["sh", "-c", &script]))
        };
        let start = Instant::now();
        kayak("up --config - --until assets");
        let sent = start.elapsed();
        kayak("up --config -");
        record(&format!(
            "first `up` with `driver: {engine}`: {:.1?}, after {sent:.1?} to send or unpack the bundle",
            start.elapsed().saturating_sub(sent)
        ));
        // Docker's firewall would drop packets between the nodes of the local driver, which preflight refuses.
        if engine != "local" {
            kayak("node add");
            assert!(kayak("kubectl get nodes").contains("worker-0"));
        }
        kayak("down --yes");
    }
    nas.run(&["sh", "-c", "docker rmi kayak:e2e && docker volume rm kayak"]);
    assert_engines_are_empty(&nas);
}

pub fn terraform_example_manages_a_docker_host() {
    let lan = Lan::new();
    let nas = nas(&lan);
    let cluster = lan.cluster("home", "state", "").without_removal();
    terraform::try_example("docker", &cluster, &lan.home, "host=192.0.2.13");
    assert_engines_are_empty(&nas);
}
