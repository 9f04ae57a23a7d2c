//! Backups are made while a client writes, and restored.

pub mod benchmark;

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::adopt::assert_other_etcd_is_adopted;
use crate::cluster::{Cluster, FIRST, Running, empty_directory, eventually, expect, kayak, succeed};
use crate::measure::{record, timed};
use crate::status::wait_until_healthy;
use crate::web;
use crate::workloads::NOTES;
use crate::writer::{Writer, Written, without_failed_requests};

/// "swordfish" in a Secret.
const WORD: &str = "c3dvcmRmaXNo";

/// A directory for backups, and a key pair.
pub struct Vault {
    pub directory: String,
    pub public_key: String,
    identity: String,
}

impl Vault {
    pub fn new(name: &str) -> Self {
        let directory = empty_directory(name).to_str().unwrap().to_owned();
        let identity = format!("{directory}/key.txt");
        let public_key = succeed(&mut kayak(&["backup", "keygen", &identity])).trim().into();
        Self { directory, public_key, identity }
    }

    /// The arguments that restore the newest backup.
    pub fn restore<'a>(&'a self, flags: &[&'a str]) -> Vec<&'a str> {
        [&["restore", &self.directory, "--identity", &self.identity], flags].concat()
    }

    fn schedule(&self, every: &str) -> String {
        format!(
            "backup: {{ directory: {}, recipients: [{}], every: {every}, keep: 1 }}\n",
            self.directory, self.public_key
        )
    }

    /// Waits until a scheduled backup has replaced the `former` one, and returns its path.
    fn next_scheduled(&self, former: &str) -> String {
        eventually("a scheduled backup", || {
            let list = succeed(&mut kayak(&["backup", "list", &self.directory]));
            match list.lines().filter(|path| path.ends_with("_scheduled.age")).collect::<Vec<_>>()[..] {
                [only] if only != former => Ok(only.to_owned()),
                _ => Err(list.clone()),
            }
        })
    }
}

/// A backup with a passphrase, and what it must contain.
struct Saved {
    file: String,
    passphrase: String,
    began: Instant,
    written: Written,
}

impl Saved {
    /// Saves an application with a volume on `node`, and then damages it.
    fn then_damaged(cluster: &Cluster, vault: &Vault, node: &str) -> Self {
        cluster.kubectl(&["create", "secret", "generic", "precious", "--from-literal=word=swordfish"]);
        cluster.script(node, "mkdir -p /var/volumes/db && cd /var/volumes/db && echo rows >file && chown 70 file && ln -s file link");
        let [file, passphrase] = ["one.age", "passphrase"].map(|name| format!("{}/{name}", vault.directory));
        std::fs::write(&passphrase, "open sesame\n").unwrap();
        let writer = Writer::at(cluster, "saved", vec![cluster.api()], Duration::from_secs(20));
        let began = Instant::now();
        cluster.kayak(&["backup", &file, "--passphrase-file", &passphrase, "--with-volumes"]);
        record(&format!("{}: backup: {:.1?}", cluster.name, began.elapsed()));
        let written = writer.stop(cluster);
        assert!(written.failures.is_empty(), "{:?}", written.failures);

        cluster.kubectl(&["delete", "secret", "precious"]);
        cluster.kubectl(&["delete", "--raw", "/api/v1/namespaces/saved/configmaps"]);
        cluster.kubectl(&["create", "configmap", "later"]);
        cluster.script(node, "echo damaged >/var/volumes/db/file");
        Self { file, passphrase, began, written }
    }

    fn arguments<'a>(&'a self, command: &[&'a str], rest: &[&'a str]) -> Vec<&'a str> {
        [command, &[&self.file, "--passphrase-file", &self.passphrase], rest].concat()
    }

    /// Restores the backup, whose volume must be on `node` afterwards. Returns what kayak printed.
    fn restore(&self, cluster: &Cluster, node: &str, flags: &[&str]) -> String {
        let start = Instant::now();
        let printed = cluster.expect(0, &self.arguments(&["restore", "--yes"], flags), &[]);
        record(&format!("{}: restore: {:.1?}", cluster.name, start.elapsed()));
        self.written.assert_kept(cluster, "saved", self.began);
        assert_eq!(cluster.get(&["secret", "precious"])["data"]["word"], WORD);
        cluster.expect(1, &["kubectl", "get", "configmap", "later"], &["NotFound"]);
        assert_eq!(cluster.script(node, "cd /var/volumes/db; cat link; stat -c %u file"), "rows\n70\n");
        wait_until_healthy(cluster);
        printed
    }
}

fn revision(cluster: &Cluster) -> u64 {
    let list: serde_json::Value =
        serde_json::from_str(&cluster.kubectl(&["get", "--raw", "/api/v1/namespaces"])).unwrap();
    list["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

pub fn cluster_returns_to_its_backup() {
    let vault = Vault::new("backups");
    let cluster = Cluster::new("e2e-backup", 28, &vault.schedule("24h"));
    cluster.up();
    let scheduled = vault.next_scheduled("");
    eventually("the backup in the status", || {
        let last = cluster.status().0["etcd"]["last_backup"].clone();
        if last["location"] == *scheduled { Ok(()) } else { Err(last.to_string()) }
    });
    let bytes = std::fs::read(&scheduled).unwrap();
    cluster.expect(
        0,
        &["status", "--metrics"],
        &[&format!("size_bytes{{cluster=\"e2e-backup\"}} {}", bytes.len())],
    );
    expect(
        0,
        &mut kayak(&["backup", "show", &scheduled, "-i", &vault.identity]),
        &["e2e-backup", "daemonsets"],
    );

    let saved = Saved::then_damaged(&cluster, &vault, FIRST);
    timed("(one object of a backup)", || {
        expect(0, &mut kayak(&saved.arguments(&["backup", "get"], &["secret/precious"])), &[WORD])
    });
    cluster.expect(2, &vault.restore(&[]), &["- configmaps/default/later", "nothing was changed"]);
    std::fs::write(&scheduled, &bytes[..bytes.len() - 1]).unwrap();
    cluster.expect(2, &vault.restore(&["--yes"]), &["truncated"]);
    cluster.expect(
        2,
        &["restore", "--yes", &saved.file, "--passphrase-file", &vault.identity],
        &["does not open"],
    );

    let before = revision(&cluster);
    // The text lists only 20 objects, and on a slow machine the writer's ConfigMaps are more.
    let printed = saved.restore(&cluster, FIRST, &["--output=json"]);
    let mut events = printed.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let changes = &events.find(|event| event["event"] == "backup").expect(&printed)["changes"];
    assert!(changes["created"].as_array().unwrap().contains(&"secrets/default/precious".into()), "{changes}");
    assert!(revision(&cluster) > before + 1_000_000);
    assert_eq!(cluster.script(FIRST, "cat /var/volumes/.kayak-before-*/db/file"), "damaged\n");
    cluster.expect(0, &["etcd", "defrag"], &[FIRST]);
    assert_other_etcd_is_adopted(&cluster);
}

pub fn three_controllers_are_restored_in_place_and_on_one_new_node() {
    let vault = Vault::new("fleet-backups");
    let cluster =
        Cluster::new("e2e-three", 25, &format!("controllers: 3\nworkers: 1\n{}", vault.schedule("20s")));
    cluster.up();
    cluster.load_web_image();
    web::deploy(&cluster);
    cluster.apply(NOTES);
    cluster.kubectl(&["rollout", "status", "statefulset/notes", "--timeout=90s"]);
    let saved = Saved::then_damaged(&cluster, &vault, "worker-0");
    // etcd drops writes while leadership moves.
    for node in ["controller-2", "controller-1"] {
        cluster.kayak(&["etcd", "move-leader", node]);
    }
    without_failed_requests(&cluster, "maintenance", || {
        assert!(cluster.kayak(&["etcd", "defrag"]).lines().last().unwrap().starts_with("controller-1"));
        vault.next_scheduled(&vault.next_scheduled(""));
        assert_other_etcd_is_adopted(&cluster);
    });
    cluster.cut_power(&[FIRST]);
    vault.next_scheduled(&vault.next_scheduled(""));

    for step in ["copy etcd's data", "\"inject\""] {
        let mut restore = cluster.command(&saved.arguments(&["restore"], &["--yes", "--output=json"]));
        let mut killed = Running(restore.stdout(Stdio::piped()).spawn().unwrap());
        let mut events = BufReader::new(killed.0.stdout.as_mut().unwrap()).lines();
        assert!(events.any(|event| event.unwrap().contains(step)), "{step}");
    }
    let before = revision(&cluster);
    saved.restore(&cluster, "worker-0", &[]);
    assert!(revision(&cluster) > before + 100_000, "the same backup again");
    eventually("the web server", || web::answers_by_name(&cluster));
    drop(cluster);

    let cluster = Cluster::new("e2e-moved", 25, "");
    cluster.write_config(&cluster.read_config().replace("10.253.", "10.252."));
    saved.restore(&cluster, FIRST, &["--config", cluster.config()]);
    assert_eq!(cluster.kubectl(&["get", "nodes", "-o", "name"]), "node/controller-0\n");
    cluster.load_web_image();
    eventually("the web server", || web::answers_by_name(&cluster));

    cluster
        .wait_for(&["exec", "notes-0", "--", "cat", "/data/index.html"], |page| page == "started\nstarted\n");
    cluster.kubectl(&["create", "configmap", "later"]);
    let printed = saved.restore(&cluster, FIRST, &[]);
    let undo = printed.split('`').find_map(|part| part.strip_prefix("kayak recover --etcd-data ")).unwrap();
    timed("(undoing a restore)", || cluster.kayak(&["recover", "--yes", "--etcd-data", undo]));
    cluster.kubectl(&["get", "configmap", "later"]);
}
