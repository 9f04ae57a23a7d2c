//! Frontends of other controllers.

use super::*;

#[tokio::test]
async fn local_frontend_hands_out_this_nodes_instances_only() {
    let lb = LoadBalancer::new(17101).await;
    let (own, other) = (lb.start("own", 200).await, lb.start("other", 200).await);
    lb.running(&[&own]);
    lb.peers(&[other.address]);
    lb.ready(&["own", &other.address.to_string()]).await;
    let status = lb.status(&other.address.to_string());
    assert_eq!(status.node, Some(format!("node-{}", other.address)));
    let (name, _first) = connect(lb.cluster).await;
    assert_eq!(name, "own", "among equals, this node's is the first");
    let (name, _second) = connect(lb.cluster).await;
    assert_eq!(name, "other", "it has fewer connections");
    for _ in 0..20 {
        assert_eq!(connect(lb.local).await.0, "own");
    }
}

#[tokio::test]
async fn ready_remote_controller_serves_clients_whatever_happens_here() {
    let lb = LoadBalancer::new(17102).await;
    let (own, other) = (lb.start("own", SILENT).await, lb.start("other", 200).await);
    lb.running(&[]);
    lb.peers(&[other.address]);
    listens(lb.local, false).await;
    assert_eq!(lb.connect().await.0, "other");
    lb.running(&[&own]);
    listens(lb.local, true).await;
    assert_eq!(lb.connect().await.0, "other");
}

/// Otherwise kubelets would wait for the API before they start etcd, which the API needs.
#[tokio::test]
async fn port_is_closed_while_no_controller_is_ready() {
    let lb = LoadBalancer::new(17103).await;
    let silent = lb.start("silent", SILENT).await;
    let refuses = SocketAddr::from(([127, 0, 0, 1], 9));
    lb.running(&[]);
    lb.peers(&[silent.address, refuses]);
    lb.listens(false).await;
    silent.answers(200);
    listens(lb.cluster, true).await;
    assert_eq!(lb.connect().await.0, "silent");
}

#[tokio::test]
async fn dead_controller_loses_its_connections_within_two_seconds() {
    let lb = LoadBalancer::new(17104).await;
    let (dies, lives) = (lb.start("dies", 200).await, lb.start("lives", 200).await);
    lb.running(&[]);
    lb.peers(&[dies.address]);
    lb.ready(&[&dies.address.to_string()]).await;
    let (_, mut established) = lb.connect().await;
    assert!(echoes(&mut established).await);
    lb.peers(&[dies.address, lives.address]);
    let mut changes = lb.pool.subscribe();
    let both_ready =
        |state: &pool::State| state.listed().unwrap().iter().filter(|b| b.status().ready).count() == 2;
    drop(timeout(Duration::from_secs(5), changes.wait_for(both_ready)).await.unwrap().unwrap());

    dies.answers(SILENT);
    let begin = Instant::now();
    let left = async {
        lb.ready(&[&lives.address.to_string()]).await;
        begin.elapsed()
    };
    let (left, ended) = tokio::join!(left, ends(&mut established));
    // More than 2 s, because the machine does other things too.
    let limit = Duration::from_millis(2200);
    assert!(left < limit && ended < limit, "unready after {left:?}, closed after {ended:?}");
    assert_eq!(lb.connect().await.0, "lives");
    dies.answers(200);
    drop(timeout(Duration::from_secs(5), changes.wait_for(both_ready)).await.unwrap().unwrap());
}

#[tokio::test]
async fn controllers_come_and_go_without_a_gap() {
    let lb = LoadBalancer::new(17105).await;
    let (own, other) = (lb.start("own", 200).await, lb.start("other", 200).await);
    lb.running(&[&own]);
    lb.ready(&["own"]).await;
    let (_, mut established) = lb.connect().await;
    for round in 0..50 {
        lb.peers(if round % 2 == 0 { &[] } else { std::slice::from_ref(&other.address) });
        tokio::task::yield_now().await;
        let (name, _) = lb.connect().await;
        assert!(["own", "other"].contains(&name.as_str()), "round {round}: {name}");
        assert!(echoes(&mut established).await, "round {round}");
    }
    let both = ["own", &other.address.to_string()];
    lb.ready(&both).await;
    let (name, mut remote) = lb.connect().await;
    assert_eq!(name, "other");
    lb.peers(&[]);
    ends(&mut remote).await;
    assert!(echoes(&mut established).await);
}

/// Starts the load balancers of two nodes. The first one has the second one as its only backend.
async fn two_nodes(port: u16) -> (LoadBalancer, LoadBalancer) {
    let here = LoadBalancer::new(port).await;
    let there = LoadBalancer::with(Arc::clone(&here.authority), [127, 0, 0, 2], port).await;
    here.running(&[]);
    here.peers(&[there.local]);
    (here, there)
}

#[tokio::test]
async fn rollout_on_another_controller_is_not_noticed() {
    let (here, there) = two_nodes(17106).await;
    let (old, new) = (there.start("old", 200).await, there.start("new", 500).await);
    there.running(&[&old, &new]);
    let peer = there.local.to_string();
    here.ready(&[&peer]).await;
    let (_, mut stream) = here.connect().await;
    new.answers(200);
    there.ready(&["old", "new"]).await;
    old.answers(SHUTTING_DOWN);
    // At first, the connection for health checks leads to the old instance.
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(3) {
        let asked = Instant::now();
        assert!(["old", "new"].contains(&here.connect().await.0.as_str()));
        assert!(asked.elapsed() < Duration::from_millis(1500), "held for {:?}", asked.elapsed());
        sleep(Duration::from_millis(20)).await;
    }
    assert!(here.status(&peer).ready);
    assert_eq!(here.connect().await.0, "new");
    assert!(echoes(&mut stream).await, "the old instance serves it until it ends");
    there.running(&[&new]);
    ends(&mut stream).await;
    assert!(here.status(&peer).ready);
}

#[tokio::test]
async fn remote_instance_that_shuts_down_without_successor_keeps_its_connections() {
    let (here, there) = two_nodes(17107).await;
    let old = there.start("old", 200).await;
    there.running(&[&old]);
    let peer = there.local.to_string();
    here.ready(&[&peer]).await;
    let (_, mut stream) = here.connect().await;
    old.answers(SHUTTING_DOWN);
    let begin = Instant::now();
    here.ready(&[]).await;
    assert!(begin.elapsed() < Duration::from_secs(2));
    sleep(Duration::from_secs(3)).await;
    let reason = here.status(&peer).reason.unwrap();
    assert!(reason.contains("503"), "{reason}");
    assert!(echoes(&mut stream).await);
}

/// The other load balancer holds the health check as it holds any client.
#[tokio::test]
async fn remote_instance_gets_connections_as_soon_as_it_is_ready() {
    let (here, there) = two_nodes(17108).await;
    let late = there.start("late", 500).await;
    there.running(&[&late]);
    sleep(Duration::from_secs(4)).await;
    late.answers(200);
    let begin = Instant::now();
    here.ready(&[&there.local.to_string()]).await;
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
}

#[tokio::test]
async fn streams_to_a_remote_instance_last_until_it_ends_them() {
    let (here, there) = two_nodes(17109).await;
    let (old, remote) = (there.start("old", 200).await, here.start("remote", 200).await);
    there.running(&[&old]);
    there.peers(&[remote.address]);
    let peer = there.local.to_string();
    here.ready(&[&peer]).await;
    let (_, mut stream) = here.connect().await;
    there.ready(&["old", &remote.address.to_string()]).await;
    old.answers(SHUTTING_DOWN);
    sleep(Duration::from_secs(1)).await;
    old.drain();
    sleep(Duration::from_secs(4)).await;
    assert!(!here.status(&peer).ready);
    assert!(echoes(&mut stream).await, "the old instance serves it until it ends");
    listens(there.local, false).await;
}
