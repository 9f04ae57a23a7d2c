//! What idle connections cost.

use std::io::{Read, Write};
use std::net::TcpStream as StdStream;

use super::*;

/// In another process, since other tests of this one use memory meanwhile.
#[test]
fn thousand_idle_connections_take_less_than_8_mib() {
    let alone = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "network::load_balancer::tests::memory::measure_idle_connections", "--ignored"])
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&alone.stdout);
    assert!(alone.status.success() && output.contains("1 passed"), "{output}");
}

#[tokio::test]
#[ignore = "run by the test above in another process"]
async fn measure_idle_connections() {
    let lb = LoadBalancer::new(17009).await;
    let instance = lb.start("idle", 200).await;
    lb.running(&[&instance]);
    lb.ready(&["idle"]).await;
    // The clients are bare sockets, but the instance's memory is included.
    let before = resident();
    let address = lb.cluster;
    let connect = move || {
        let mut client = StdStream::connect(address).unwrap();
        client.write_all(b"x").unwrap();
        client.read_exact(&mut [0; 5]).unwrap();
        client
    };
    let mut clients = Vec::new();
    for _ in 0..1000 {
        clients.push(tokio::task::spawn_blocking(connect).await.unwrap());
    }
    let grown = (resident() - before) / 1024;
    assert!(grown < 8, "1,000 connections take {grown} MiB");
}

/// Returns the memory of this process in KiB.
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS"));
    line.unwrap().split_whitespace().nth(1).unwrap().parse().unwrap()
}
