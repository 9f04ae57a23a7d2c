//! Instances of this node.

use super::*;

#[tokio::test]
async fn connection_is_held_until_an_instance_is_ready() {
    let lb = LoadBalancer::new(17001).await;
    let instance = lb.start("late", 500).await;
    lb.running(&[&instance]);
    let connect = lb.connect();
    tokio::pin!(connect);
    assert!(timeout(Duration::from_millis(500), &mut connect).await.is_err());
    let status = lb.status("late");
    let reason = "it answers 500 Internal Server Error to `/readyz`: etcd";
    assert_eq!(status.reason.as_deref(), Some(reason));
    instance.answers(200);
    let asked = Instant::now();
    assert_eq!(connect.await.0, "late");
    assert!(asked.elapsed() < Duration::from_millis(300));
}

#[tokio::test]
async fn port_is_closed_while_there_is_no_instance() {
    let lb = LoadBalancer::new(17020).await;
    lb.running(&[]);
    lb.listens(false).await;
    let instance = lb.start("first", 200).await;
    lb.running(&[&instance]);
    lb.listens(true).await;
    assert_eq!(lb.connect().await.0, "first");
}

#[tokio::test]
async fn connection_is_held_for_eight_seconds_at_most() {
    let lb = LoadBalancer::new(17002).await;
    let started = Instant::now();
    assert_eq!(lb.connect().await.0, "");
    let held = started.elapsed().as_secs_f32();
    assert!((7.5..9.0).contains(&held), "held for {held} s");
}

#[tokio::test]
async fn new_instance_gets_connections_once_its_own_check_succeeds() {
    let lb = LoadBalancer::new(17003).await;
    let old = lb.start("old", 200).await;
    let new = lb.start("new", 500).await;
    lb.running(&[&old, &new]);
    lb.ready(&["old"]).await;
    for _ in 0..20 {
        assert_eq!(lb.connect().await.0, "old");
    }
    new.answers(200);
    lb.ready(&["old", "new"]).await;
    let (_first, held) = lb.connect().await;
    assert_eq!(lb.connect().await.0, "new", "it has fewer connections");
    drop(held);
}

#[tokio::test]
async fn instance_with_untrusted_certificate_is_never_ready() {
    let lb = LoadBalancer::new(17004).await;
    let untrusted = Process::start("untrusted", lb.port, &authority(), 200).await;
    lb.running(&[&untrusted]);
    sleep(Duration::from_millis(500)).await;
    let status = lb.status("untrusted");
    assert!(!status.ready);
    assert!(status.reason.unwrap().contains("invalid peer certificate"));
}

#[tokio::test]
async fn ca_file_is_read_again_after_it_changed() {
    let lb = LoadBalancer::new(17010).await;
    std::fs::remove_file(&lb.ca).unwrap();
    let instance = lb.start("one", 200).await;
    lb.running(&[&instance]);
    sleep(Duration::from_millis(300)).await;
    let status = lb.status("one");
    assert!(status.reason.unwrap().contains("failed to read `"));
    std::fs::write(&lb.ca, authority().pem()).unwrap();
    sleep(Duration::from_millis(300)).await;
    assert!(lb.pool.pick(TrafficPolicy::Cluster).is_none());
    std::fs::write(&lb.ca, lb.authority.pem()).unwrap();
    lb.ready(&["one"]).await;
}

#[tokio::test]
async fn refused_connection_goes_to_the_next_instance() {
    let lb = LoadBalancer::new(17005).await;
    let (one, two) = (lb.start("one", 200).await, lb.start("two", 200).await);
    lb.running(&[&one, &two]);
    lb.ready(&["one", "two"]).await;
    drop(one); // between two health checks
    tokio::task::yield_now().await;
    for _ in 0..20 {
        assert_eq!(lb.connect().await.0, "two");
    }
}

#[tokio::test]
async fn connection_that_is_closed_without_an_answer_goes_to_the_next_instance() {
    let lb = LoadBalancer::new(17023).await;
    let (one, two) = (lb.start("one", 200).await, lb.start("two", 200).await);
    lb.running(&[&one, &two]);
    lb.ready(&["one", "two"]).await;
    one.answers(HANGS_UP); // between two health checks
    assert_eq!(lb.connect().await.0, "two");
}

#[tokio::test]
async fn instance_that_shuts_down_keeps_its_connections_and_gets_no_new_ones() {
    let lb = LoadBalancer::new(17006).await;
    let (old, new) = (lb.start("old", 200).await, lb.start("new", 500).await);
    lb.running(&[&old, &new]);
    lb.ready(&["old"]).await;
    let (name, mut established) = lb.connect().await;
    assert_eq!(name, "old");
    new.answers(200);
    old.answers(SHUTTING_DOWN);
    lb.ready(&["new"]).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(lb.connect().await.0, "new");
    assert!(echoes(&mut established).await);
    old.drain();
    sleep(Duration::from_secs(4)).await;
    assert_eq!(lb.connect().await.0, "new");
    assert!(echoes(&mut established).await);
    lb.running(&[&new]);
    drop(old);
    ends(&mut established).await;
}

#[tokio::test]
async fn failing_instance_loses_its_connections_once_another_is_ready() {
    let lb = LoadBalancer::new(17021).await;
    let (old, new) = (lb.start("old", 200).await, lb.start("new", 503).await);
    lb.running(&[&old, &new]);
    lb.ready(&["old"]).await;
    let (_, mut established) = lb.connect().await;
    old.answers(500);
    lb.ready(&[]).await;
    sleep(Duration::from_secs(2)).await;
    assert!(echoes(&mut established).await, "no other instance is ready");
    new.answers(200);
    assert!(ends(&mut established).await < Duration::from_secs(1));
    assert_eq!(lb.connect().await.0, "new");
}

#[tokio::test]
async fn instance_that_hangs_loses_its_connections_once_another_is_ready() {
    let lb = LoadBalancer::new(17007).await;
    let (hung, new) = (lb.start("hung", 200).await, lb.start("new", 503).await);
    lb.running(&[&hung, &new]);
    lb.ready(&["hung"]).await;
    let (_, mut established) = lb.connect().await;
    hung.answers(SILENT);
    sleep(Duration::from_secs(4)).await;
    assert!(echoes(&mut established).await, "the only instance may be short of CPU");
    new.answers(200);
    let since = ends(&mut established).await;
    assert!(since < Duration::from_secs(2), "{since:?}");
    drop(new);
    lb.running(&[&hung]);
    hung.answers(200);
    lb.ready(&["hung"]).await;
    assert_eq!(lb.connect().await.0, "hung");
}

#[tokio::test]
async fn large_transfer_arrives_whole_after_the_client_ended_its_side() {
    let lb = LoadBalancer::new(17008).await;
    let instance = lb.start("echo", 200).await;
    lb.running(&[&instance]);
    lb.ready(&["echo"]).await;
    let sent: Vec<u8> = (0..8_000_000u32).map(|n| (n % 251) as u8).collect();
    let expected = sent.clone();
    let mut stream = TcpStream::connect(lb.cluster).await.unwrap();
    stream.write_all(b"x").await.unwrap();
    let (mut read, mut write) = stream.into_split();
    let write = tokio::spawn(async move {
        write.write_all(&sent).await.unwrap();
        write.shutdown().await.unwrap();
    });
    sleep(Duration::from_millis(200)).await; // the buffers of the way back are full by now
    let mut received = Vec::new();
    read.read_to_end(&mut received).await.unwrap();
    write.await.unwrap();
    let start = "echo\n".len();
    assert!(received[start..] == expected[..], "{} bytes came", received.len());
}

#[tokio::test]
async fn next_agent_continues_connections_without_losing_a_byte() {
    let mut lb = LoadBalancer::new(17090).await;
    let instance = lb.start("only", 200).await;
    lb.running(&[&instance]);
    // More descriptors than one message holds.
    let mut idle = Vec::new();
    for _ in 0..130 {
        idle.push(lb.connect().await.1);
    }
    // This client does not read, so all buffers fill up, and the relay holds bytes in both directions.
    let mut stalled = lb.connect().await.1.into_inner();
    let (block, mut sent) = ((0..=250).cycle().take(100_000).collect::<Vec<u8>>(), Vec::new());
    while let Ok(count) = timeout(Duration::from_millis(200), stalled.write(&block)).await {
        sent.extend_from_slice(&block[..count.unwrap()]);
    }

    let socket = lb.handover.send().await.unwrap();
    lb.tasks.shutdown().await;
    TcpStream::connect(lb.local).await.expect("the port stays open without an agent");
    (lb.handover, lb.pool) = (Handover::receive(socket).unwrap().unwrap(), Pool::new());
    lb.start_frontends();
    lb.running(&[&instance]);

    for lines in &mut idle {
        assert!(echoes(lines).await);
    }
    let mut received = vec![0; sent.len()];
    let all = tokio::io::AsyncReadExt::read_exact(&mut stalled, &mut received);
    timeout(Duration::from_secs(20), all).await.unwrap().unwrap();
    assert!(received == sent);
    assert_eq!(lb.connect().await.0, "only");
}
