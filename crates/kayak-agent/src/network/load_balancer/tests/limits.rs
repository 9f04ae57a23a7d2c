//! Clients that take more than their share.

use super::*;

#[tokio::test]
async fn connection_above_the_limit_is_reset_and_others_go_on() {
    let mut lb = LoadBalancer::new(17300).await;
    lb.tasks.shutdown().await;
    // An eighth is for clients on the node itself, like this test.
    lb.limits = Limits::new(16, &StatusStore::new());
    lb.start_frontends();
    let a = lb.start("a", 200).await;
    lb.running(&[&a]);
    lb.ready(&["a"]).await;
    let (mut first, mut second) = (lb.connect().await, lb.connect().await);
    let mut refused = TcpStream::connect(lb.cluster).await.unwrap();
    let reset = timeout(Duration::from_secs(1), refused.read(&mut [0])).await.expect("no reset in time");
    assert_eq!(reset.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    for (name, lines) in [&mut first, &mut second] {
        assert!(name == "a" && echoes(lines).await);
    }
    drop(first);
    let admitted = async {
        while connect_if_admitted(lb.cluster).await.is_none() {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(5), admitted).await.expect("a closed connection still counts");
}

async fn connect_if_admitted(address: SocketAddr) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(b"x").await.ok()?;
    stream.read_exact(&mut [0]).await.ok()?;
    Some(stream)
}

#[tokio::test(start_paused = true)]
async fn silent_client_is_closed_after_the_server_hung_up() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let connect = async || {
        let (here, there) = tokio::join!(TcpStream::connect(address), listener.accept());
        (here.unwrap(), there.unwrap().0)
    };
    let (server, instance) = connect().await;
    let (_silent, client) = connect().await;
    let pool = Pool::new();
    pool.add(Backend::local("a", "pod-a", address, Duration::ZERO));
    pool.set_ready("a", None);
    let picked = pool.pick(TrafficPolicy::Cluster).unwrap();
    drop(instance);
    let ended =
        timeout(Duration::from_mins(1), relay::run(&client, &server, picked, &mut relay::Unsent::default()))
            .await;
    assert!(ended.expect("it does not end").is_err());
}
