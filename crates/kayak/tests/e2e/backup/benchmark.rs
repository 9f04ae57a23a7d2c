//! Measures etcd with both profiles, and the backup of 100,000 objects.

use std::io::Read as _;
use std::net::SocketAddr;
use std::process::Stdio;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use kayak_agent::control_plane::etcd::{self, Credentials};
use kayak_agent::entry::member::Identity;
use kayak_core::base::ports::ETCD_CLIENT_PORT;
use kayak_core::object::hex;
use serde_json::{Value, json};

use super::Vault;
use crate::adopt::{OtherEtcd, tls_file};
use crate::client::Client;
use crate::cluster::{Cluster, FIRST, TIMEOUT};
use crate::measure::record;
use crate::writer::create;

const OBJECTS: u32 = 100_000;
/// 64 MB.
const MEMORY_LIMIT_KIB: f64 = 62_500.0;

pub fn profiles_and_a_large_backup_are_measured() {
    let (cluster, home) =
        (Cluster::new("e2e-large", 26, ""), Cluster::new("e2e-home", 27, "profile: home\n"));
    thread::scope(|scope| {
        scope.spawn(|| measure_idle(&cluster, "default"));
        measure_idle(&home, "home");
    });
    drop(home);
    let own = SocketAddr::new(cluster.api().parse::<SocketAddr>().unwrap().ip(), ETCD_CLIENT_PORT);
    measure_writes(&cluster, own);

    cluster.kubectl(&["create", "namespace", "large"]);
    write_config_maps(&cluster, own, "/registry/configmaps/large", OBJECTS);
    let vault = Vault::new("large-backups");
    let ((), usual) = p99_of_writes(&cluster, "before", || sleep(Duration::from_secs(5)));
    let backup = ["backup", &vault.directory, "--recipient", &vault.public_key];
    let (backup, during) = p99_of_writes(&cluster, "during", || measure_kayak(&cluster, &backup));
    let database = cluster.status().0["etcd"]["members"][0]["db_size"].clone();
    record(&json!({ "objects": OBJECTS, "databaseBytes": database, "backup": backup, "p99MsBefore": usual, "p99MsDuring": during }).to_string());
    let restore = measure_kayak(&cluster, &vault.restore(&["--yes"]));
    record(&json!({ "restore": restore }).to_string());
    let count = [
        "etcd",
        "ctl",
        "--",
        "get",
        "/registry/configmaps/large/n",
        "--prefix",
        "--count-only",
        "-w",
        "fields",
    ];
    cluster.expect(0, &count, &[&format!("\"Count\" : {OBJECTS}")]);
    assert!(during <= 2.0 * usual);
    assert!([backup, restore].iter().all(|it| it["peakKiB"].as_f64().unwrap() <= MEMORY_LIMIT_KIB));
}

/// Returns the number behind the name that a line starts with.
fn number(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

fn measure_idle(cluster: &Cluster, profile: &str) {
    cluster.up();
    sleep(Duration::from_secs(10));
    let pid = cluster.process(FIRST, "etcd ").as_raw_nonzero();
    let of_process = |file: &str, name| {
        number(&std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap(), name).unwrap()
    };
    let sample = || {
        let metrics = cluster.script(FIRST, "wget -q -O - http://127.0.0.1:2381/metrics");
        let count = |what| number(&metrics, &format!("etcd_disk_{what}_duration_seconds_count")).unwrap();
        // A commit of the database has one fsync for its pages, and one for its root.
        (count("wal_fsync") + 2.0 * count("backend_commit"), of_process("io", "write_bytes:"))
    };
    let before = sample();
    sleep(Duration::from_mins(1));
    let (after, memory) = (sample(), of_process("status", "VmRSS:"));
    let (fsyncs, bytes) = (after.0 - before.0, (after.1 - before.1) * 24.0 * 60.0);
    record(
        &json!({ "profile": profile, "fsyncsPerMinute": fsyncs, "bytesPerDay": bytes, "rssKiB": memory })
            .to_string(),
    );
}

/// Compares the cluster's etcd with one that runs alone, in turns.
fn measure_writes(cluster: &Cluster, own: SocketAddr) {
    let alone = OtherEtcd::start(cluster);
    let rates =
        [(); 3].map(|()| [own, alone.tls].map(|etcd| write_config_maps(cluster, etcd, "/rate", 5000)));
    record(&json!({ "writesPerSecond": { "cluster": rates.map(|both| both[0]), "alone": rates.map(|both| both[1]) } }).to_string());
    cluster.kayak(&["etcd", "ctl", "--", "del", "/rate", "--prefix"]);
    cluster.kayak(&["etcd", "defrag"]);
}

/// Writes objects of 2 kB, 32 at a time. Returns the writes per second.
fn write_config_maps(cluster: &Cluster, address: SocketAddr, prefix: &str, count: u32) -> f64 {
    let file = |name| tls_file(cluster, name).into();
    let identity = Identity { cert: file("etcd-health-client.crt"), key: file("etcd-health-client.key") };
    let mut random = std::fs::File::open("/dev/urandom").unwrap();
    let objects = (0..count).map(|number| {
        let (name, mut data) = (format!("n{number}"), [0; 900]);
        random.read_exact(&mut data).unwrap();
        let metadata = json!({ "name": name, "namespace": "large", "uid": name });
        (name, json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "a": hex(&data) } }))
    });
    let start = Instant::now();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = &etcd::Client::new(address, FIRST, &Credentials { ca: file("etcd-ca.crt"), identity });
        let put = |(name, object): (String, Value)| async move {
            client.put(format!("{prefix}/{name}"), object.to_string()).await.unwrap();
        };
        stream::iter(objects).for_each_concurrent(32, put).await;
    });
    (f64::from(count) / start.elapsed().as_secs_f64()).round()
}

/// Writes through the API during `work`; no write may fail. Returns their 99th percentile in milliseconds.
fn p99_of_writes<T: Send>(cluster: &Cluster, prefix: &str, work: impl FnOnce() -> T + Send) -> (T, f64) {
    let (client, address, mut times) = (Client::new(cluster), cluster.api(), Vec::new());
    thread::scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            let start = Instant::now();
            create(&client, &address, "default", &format!("{prefix}-{}", times.len()), TIMEOUT).unwrap();
            times.push(start.elapsed());
        }
        times.sort_unstable();
        (work.join().unwrap(), times[times.len() * 99 / 100].as_secs_f64() * 1000.0)
    })
}

fn measure_kayak(cluster: &Cluster, arguments: &[&str]) -> Value {
    let (start, mut peak) = (Instant::now(), 0.0);
    let mut kayak = cluster.command(arguments).stdout(Stdio::null()).spawn().unwrap();
    // A process that has ended has no memory.
    while let Some(kib) =
        number(&std::fs::read_to_string(format!("/proc/{}/status", kayak.id())).unwrap(), "VmHWM:")
    {
        peak = kib;
        sleep(Duration::from_millis(20));
    }
    assert!(kayak.wait().unwrap().success(), "{arguments:?}");
    json!({ "seconds": start.elapsed().as_secs_f64(), "peakKiB": peak })
}
