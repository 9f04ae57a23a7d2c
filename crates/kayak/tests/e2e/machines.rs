//! Clusters with `machines`, managed from a laptop.

pub mod docker;
mod lan;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::Value;

use self::lan::{Lan, address, boot_with_bundle, cache};
use crate::backup::Vault;
use crate::cluster::{Cluster, Running, eventually, expect, succeed};
use crate::machine::{Machine, PACKAGES, PACKAGES_WITH_OPENRC};
use crate::measure::{assert_within, is_soak, record};
use crate::netns::Netns;
use crate::takeover::Host;
use crate::{terraform, upgrade, web};

const NAME: &str = "e2e-machines";

/// `machines` are items in flow style, without braces.
fn config(machines: &[&str]) -> String {
    let items = machines.iter().fold(String::new(), |text, machine| text + "- { " + machine + " }\n");
    format!("name: {NAME}\nprofile: home\nnetwork: {{ egress: false, publish: [eth0] }}\nmachines:\n{items}")
}

const ATTIC: &str = "name: attic, connect: 'ssh://root@192.0.2.10', controllers: 1";
const SHED: &str = "name: shed, connect: 'ssh://anna@192.0.2.11', controllers: 1";
const BARN: &str = "name: barn, connect: 'ssh://root@192.0.2.12', controllers: 1, workers: 1";

fn machines(lan: &Lan) -> [Machine; 3] {
    // Another root file system takes a minute to build.
    let packages = if is_soak() { PACKAGES_WITH_OPENRC } else { PACKAGES };
    [lan.machine("attic", 10), lan.machine("shed", 11), lan.machine_with("barn", 12, packages)]
}

fn wait_until_healthy(cluster: &Cluster) {
    eventually("a healthy cluster", || match cluster.status() {
        (_, true) => Ok(()),
        (status, false) => Err(status.to_string()),
    });
}

/// Writes through the API, while a machine is off.
fn assert_writes(cluster: &Cluster, name: &str) {
    cluster.wait_for(
        &["--request-timeout=5s", "annotate", "--overwrite", "namespace/default", &format!("{name}=1")],
        |_| true,
    );
}

fn assert_nothing_is_left(machine: &Machine) {
    // The login ends a moment after the command.
    eventually("the end of the login", || {
        match machine.command(&["pgrep", "-f", "machine serve"]).output().unwrap() {
            found if found.status.success() => Err(machine.name.clone()),
            _ => Ok(()),
        }
    });
    machine.assert_nothing_runs();
    assert!(!machine.root().join("var/lib/kayak").exists(), "{}", machine.name);
}

pub fn laptop_manages_three_machines_that_lose_power() {
    let lan = Lan::new();
    let mut all = machines(&lan);
    let before = all.each_mut().map(|machine| {
        boot_with_bundle(machine);
        machine.files().into_iter().filter(|file| !file.starts_with("/var/lib/kayak")).collect()
    });
    let [attic, shed, barn] = &all;
    let half = cut_a_blob_in_half(barn);
    let cluster = lan.cluster(NAME, "state", &config(&[ATTIC, SHED, BARN]));
    cluster.expect(
        0,
        &["up", "--config", cluster.config()],
        &[&format!("send {half:.1} MB of the bundle to `barn`")],
    );
    cluster.expect(0, &["node", "list"], &["controller-1 (shed)", "worker-0 (barn)"]);

    let nodes = ["controller-0", "controller-1", "worker-0"];
    web::start_on_nodes(&cluster, &nodes);
    web::assert_all_found_by_name(&cluster, &nodes);
    cluster.kubectl(&[
        "expose",
        "pod",
        "web-worker-0",
        "--name=published",
        "--type=LoadBalancer",
        "--port=80",
        "--target-port=8080",
    ]);
    for number in [10, 11, 12] {
        eventually("the page on the LAN", || {
            lan.netns.run(|| web::fetch(&format!("{}:80", address(number))))
        });
    }
    let start = Instant::now();
    cluster.assert_up_changes_nothing();
    assert_within("a second `up` over SSH", start.elapsed(), Duration::from_secs(5));
    assert_only_peers_reach_the_tunnel(&lan, attic, shed);
    assert_only_one_kayak_changes_the_cluster(&lan, &cluster);
    for machine in [attic, shed, barn] {
        assert_eq!(
            machine.run(&["stat", "-c%a", &format!("/var/lib/kayak/{NAME}/admin.json")]).trim(),
            "600"
        );
    }

    cluster.kayak(&["enable"]);
    for machine in all.iter_mut().take(if is_soak() { 3 } else { 1 }) {
        machine.cut_power();
        assert_writes(&cluster, &machine.name);
        cluster.expect(1, &["up"], &[&format!("machine `{}` cannot be reached", machine.name)]);
        machine.boot();
        wait_until_healthy(&cluster);
    }
    drop(cluster);
    for (machine, before) in all.iter().zip(before) {
        assert_nothing_is_left(machine);
        assert_eq!(machine.files(), before, "{}", machine.name);
    }
}

pub fn machines_on_their_own_network_let_others_join() {
    let lan = Lan::new();
    let mut all = [("attic", 10), ("shed", 11)].map(|(name, number)| lan.machine(name, number));
    all.iter_mut().for_each(boot_with_bundle);
    let config =
        config(&[ATTIC, "name: shed, connect: 'ssh://anna@192.0.2.11', workers: 1, interface: eth1"]);
    let config = config.replace("publish: [eth0] }", "mode: host, interface: eth0 }\njoin: true");
    let cluster = lan.cluster(NAME, "state", &config);
    cluster.expect(
        2,
        &["up", "--config", cluster.config()],
        &["shed: the interface `eth1`", "`interface: eth0`"],
    );
    all[1].netns().ip("link set dev eth0 name eth1");
    cluster.up();
    cluster.assert_up_changes_nothing();

    let guest = Host::new(&lan.netns, "guest", &address(12), 45);
    guest.join_as_controller(&cluster);
    let nodes = ["controller-0", "worker-0", "guest"];
    web::start_on_nodes(&cluster, &nodes);
    web::assert_all_found_by_name(&cluster, &nodes);
    cluster.write_config(&format!("{config}kubelet: {{ config: {{ maxPods: 60 }} }}\n"));
    cluster.up();
    cluster.wait_for(&["get", "nodes", "-o", "jsonpath={.items[*].status.capacity.pods}"], |it| {
        it == "60 60 60"
    });
    cluster.kayak(&["node", "remove", "guest", "--yes"]);
    wait_until_healthy(&cluster);
    drop((guest, cluster));
    all.iter().for_each(assert_nothing_is_left);
}

/// Leaves what an interrupted transfer does. Returns how many megabytes are missing.
fn cut_a_blob_in_half(machine: &Machine) -> f64 {
    let blobs =
        fs::read_dir(cache(machine).join("bundle/blobs/sha256")).unwrap().map(|entry| entry.unwrap().path());
    let blob =
        blobs.into_iter().find(|blob| (1 << 20..60 << 20).contains(&blob.metadata().unwrap().len())).unwrap();
    let content = fs::read(&blob).unwrap();
    let (kept, missing) = content.split_at(content.len() / 2);
    fs::write(blob.with_extension("partial"), kept).unwrap();
    fs::remove_file(blob).unwrap();
    f64::from(u32::try_from(missing.len()).unwrap()) / 1e6
}

/// Sends the tunnel a broadcast frame from a new link-layer address, which the bridge would learn.
fn assert_only_peers_reach_the_tunnel(lan: &Lan, machine: &Machine, peer: &Machine) {
    let links = machine.netns().ip("-json -details link show type vxlan");
    let id =
        serde_json::from_str::<Value>(&links).unwrap()[0]["linkinfo"]["info_data"]["id"].as_u64().unwrap();
    let header = [[8, 0, 0, 0], (u32::try_from(id).unwrap() << 8).to_be_bytes()].concat();
    let is_learned_from = |netns: &Netns, source: u8, port: u16| {
        let packet = [&header[..], &[0xff; 6], &[2, 0, 0, 0, 0xee, source], &[0x88, 0xb5], &[0; 50]].concat();
        netns.run(|| {
            let socket = std::net::UdpSocket::bind((address(source), port)).unwrap();
            socket.send_to(&packet, (address(10), 8473)).unwrap();
        });
        succeed(machine.netns().command("bridge").args(["fdb", "show"]))
            .contains(&format!("02:00:00:00:ee:{source:02x}"))
    };
    assert!(!is_learned_from(&lan.netns, 1, 700), "a stranger on the LAN reaches the nodes");
    assert!(!is_learned_from(peer.netns(), 11, 7000), "every user of a peer reaches the nodes");
    assert!(is_learned_from(peer.netns(), 11, 700), "the packet is good");
}

/// Another laptop needs nothing but the configuration.
fn assert_only_one_kayak_changes_the_cluster(lan: &Lan, cluster: &Cluster) {
    let other = lan.cluster(NAME, "other-state", &cluster.read_config()).without_removal();
    other.assert_up_changes_nothing();
    let mut drain = other.command(&["--output=json", "node", "drain", "worker-0", "--timeout=60"]);
    cluster.kubectl(&[
        "create",
        "poddisruptionbudget",
        "stays",
        "--selector=node=worker-0",
        "--min-available=1",
    ]);
    let mut drain = Running(drain.stdout(Stdio::piped()).spawn().unwrap());
    BufReader::new(drain.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    cluster.expect(1, &["stop"], &["another kayak process changes cluster"]);
    drop(drain);
    cluster.kubectl(&["uncordon", "worker-0"]);
}

pub fn logins_work_as_with_ssh() {
    let lan = Lan::new();
    let (mut gate, mut shed) = (lan.machine("gate", 9), lan.unknown_machine("shed", 11, PACKAGES));
    gate.boot();
    shed.boot();
    let cluster = lan.cluster(NAME, "state", &config(&[SHED])).without_removal();
    let preflight =
        |code, words: &[&str]| cluster.expect(code, &["preflight", "--config", cluster.config()], words);
    preflight(1, &["machine `shed` cannot be reached", "Host key verification failed"]);
    lan.trust(&shed, 11);
    lan.set_password("wrong");
    preflight(1, &["incorrect password"]);
    lan.set_password(lan::PASSWORD);
    lan.netns.ip(&format!("route add unreachable {}", address(11)));
    preflight(1, &["machine `shed` cannot be reached"]);
    lan.append("ssh_config", &format!("Host {}\nProxyJump root@{}\n", address(11), address(9)));
    preflight(0, &["shed: "]);
    assert_nothing_is_left(&shed);
}

pub fn each_machine_is_replaced_by_an_empty_one() {
    let lan = Lan::new();
    let mut old = machines(&lan);
    let mut new =
        [("loft", 20), ("garage", 21), ("cellar", 22)].map(|(name, number)| lan.machine(name, number));
    old.iter_mut().for_each(boot_with_bundle);
    let mut items =
        [ATTIC, SHED, "name: barn, connect: 'ssh://root@192.0.2.12', controllers: 1"].map(str::to_owned);
    let cluster = lan.cluster(NAME, "state", &config(&items.each_ref().map(String::as_str)));
    cluster.up();
    cluster.kubectl(&["create", "secret", "generic", "kept", "--from-literal=key=value"]);
    let (file, passphrase) = (lan.home.join("admin.age"), lan.home.join("bin/askpass"));
    let admin =
        |verb| ["admin", verb, file.to_str().unwrap(), "--passphrase-file", passphrase.to_str().unwrap()];
    cluster.kayak(&admin("export"));
    cluster.kayak(&["enable"]);

    boot_with_bundle(&mut new[0]);
    cluster.write_config(&config(&["name: loft, connect: 'ssh://root@192.0.2.20', controllers: 1"]));
    cluster.expect(2, &["up", "--config", cluster.config()], &["none of the configured machines"]);
    assert_nothing_is_left(&new[0]);
    cluster.write_config(&config(&[&ATTIC.replace(".10", ".20"), &items[1], &items[2]]));
    cluster.expect(2, &["up", "--config", cluster.config()], &["the former one still has the nodes"]);
    new[0].cut_power();

    // The first two are lost. The last one is alive.
    for (at, (former, removed)) in
        old.iter_mut().zip(["controller-0", "controller-1", "controller-2"]).enumerate()
    {
        if at < 2 {
            former.cut_power();
        }
        // The first one gets the whole bundle.
        if at == 0 {
            new[at].boot();
        } else {
            boot_with_bundle(&mut new[at]);
        }
        items[at] = format!("name: {}, connect: 'ssh://root@192.0.2.2{at}', controllers: 1", new[at].name);
        cluster.write_config(&config(&items.each_ref().map(String::as_str)));
        let start = Instant::now();
        cluster.kayak(&["up", "--config", cluster.config(), "--yes", "--remove", &format!("node/{removed}")]);
        record(&format!("replacing `{}`: {:.0?}", former.name, start.elapsed()));
        wait_until_healthy(&cluster);
        cluster.assert_plan_is_empty();
        if at == 1 {
            let other = lan.cluster(NAME, "other-state", &cluster.read_config()).without_removal();
            other.kayak(&admin("import"));
            other.expect(0, &["node", "list"], &["(loft)", "(garage)", "(barn)"]);
        }
    }
    assert_nothing_is_left(&old[2]);
    new[2].run(&["systemctl", "is-enabled", &format!("kayak-{NAME}")]);
    let members: Value = serde_json::from_str(&cluster.kayak(&["etcd", "members", "--output=json"])).unwrap();
    assert_eq!(members.as_array().unwrap().len(), 3, "{members}");

    // A machine of the cluster has all that it takes, even without a login on the others.
    new[0].install_kayak();
    let on_machine =
        |arguments: &[&str]| succeed(&mut new[0].plain_command(&[&["kayak"], arguments].concat()));
    assert_eq!(on_machine(&["kubectl", "get", "secret", "kept", "-o=jsonpath={.data.key}"]), "dmFsdWU=");
    for (from, to) in [("key", "id_ed25519"), ("known_hosts", "known_hosts")] {
        fs::copy(lan.home.join(from), new[0].root().join("root/.ssh").join(to)).unwrap();
    }
    new[0].write(
        "/root/cluster.yaml",
        &cluster.read_config().replacen("controllers: 1", "controllers: 1, workers: 1", 1),
    );
    on_machine(&["up", "--config", "/root/cluster.yaml"]);
    cluster.expect(0, &["node", "list"], &["worker-0 (loft)"]);

    old[0].boot();
    cluster.write_config(&config(&[&items[0], &items[1], &items[2], ATTIC]));
    cluster.expect(2, &["up", "--config", cluster.config()], &["`attic` was removed from the cluster"]);
    old[0].install_kayak();
    succeed(&mut old[0].plain_command(&["kayak", "down", "--this-machine", "--yes"]));
    assert_nothing_is_left(&old[0]);
}

pub fn commands_treat_the_nodes_of_all_machines_alike() {
    let lan = Lan::new();
    let mut all = machines(&lan);
    all.iter_mut().for_each(boot_with_bundle);
    let cluster = lan.cluster(NAME, "state", &config(&[ATTIC, SHED, BARN]));
    let start = Instant::now();
    cluster.up();
    let remote = start.elapsed();

    cluster.kayak(&["audit"]);
    cluster.kayak(&["audit", "--cis"]);
    cluster.expect(0, &["etcd", "ctl", "--", "endpoint", "health"], &["is healthy"]);
    cluster.expect(
        7,
        &["node", "shell", "controller-1", "--", "sh", "-c", "echo out; echo err >&2; exit 7"],
        &["out", "err"],
    );
    cluster.kayak(&["support", "-o", lan.home.join("support.tar.zst").to_str().unwrap()]);
    cluster.kayak(&["node", "reboot", "controller-1"]);
    cluster.kayak(&["stop"]);
    cluster.kayak(&["resume"]);
    cluster.kayak(&["certs", "rotate-ca", "--now"]);

    cluster.write_config(&cluster.read_config().replace("egress: false", "egress: false, tunnelPort: 8474"));
    cluster.up();
    assert!(all[0].netns().ip("-details link show type vxlan").contains("dstport 8474"));
    wait_until_healthy(&cluster);

    let newer = upgrade::rebuilt_kayak();
    expect(0, &mut cluster.command_of(&newer, &["upgrade"]), &[]);
    expect(0, &mut cluster.command_of(&newer, &["upgrade", "undo", "--yes"]), &[]);
    cluster.assert_plan_is_empty();

    // Restoring starts etcd on the laptop, which takes root.
    let (vault, root) = (Vault::new("machines-backups"), lan.cluster_as_root(NAME, &cluster.read_config()));
    root.assert_up_changes_nothing();
    cluster.kubectl(&["create", "configmap", "saved"]);
    root.kayak(&["backup", &vault.directory, "--recipient", &vault.public_key]);
    cluster.kubectl(&["delete", "configmap", "saved"]);
    root.kayak(&vault.restore(&["--yes"]));
    cluster.kubectl(&["get", "configmap", "saved"]);

    // Two machines are lost, and with them etcd's majority.
    all[..2].iter_mut().for_each(Machine::cut_power);
    cluster.write_config(&config(&[BARN]).replace("egress: false", "egress: false, tunnelPort: 8474"));
    cluster.kayak(&["up", "--config", cluster.config(), "--until", "assets"]);
    cluster.kayak(&["recover", "--yes", "--lost", "controller-0,controller-1"]);
    cluster.kubectl(&["get", "configmap", "saved"]);
    cluster.assert_plan_is_empty();
    drop(cluster);
    drop((all, lan));

    let local = Cluster::new("e2e-local", 33, "profile: home\ncontrollers: 3\nworkers: 1\n");
    let start = Instant::now();
    local.up();
    record(&format!(
        "`up` of four nodes: {remote:.1?} on three machines with the bundle, {:.1?} locally",
        start.elapsed()
    ));
    local.write_config(&format!("{}driver: docker\n", local.read_config()));
    local.expect(
        2,
        &["up", "--config", local.config()],
        &["cannot move to `machines` or to another `driver`"],
    );
}

pub fn terraform_example_manages_three_machines() {
    let lan = Lan::new();
    let mut all = machines(&lan);
    all.iter_mut().for_each(boot_with_bundle);
    let cluster = lan.cluster("home", "state", "").without_removal();
    let machines = r#"machines={attic="ssh://root@192.0.2.10",shed="ssh://anna@192.0.2.11",barn="ssh://root@192.0.2.12"}"#;
    terraform::try_example("ssh", &cluster, &lan.home, machines);
    all.iter().for_each(assert_nothing_is_left);
}
