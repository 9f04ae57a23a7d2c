use super::*;
use crate::control_plane::etcd::proxy;

#[tokio::test]
#[ignore = "needs a built bundle"]
async fn proxy_requires_a_certificate_and_finishes_slow_requests_after_it_stopped() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = nodes(root.path(), 1);
    let node = &mut nodes[0];
    fs::write(&node.options.files.bootstrap, "").unwrap();
    node.start();
    node.wait(|member| member.healthy).await;
    let LocalMember { address: member, credentials, .. } = node.member();
    let listener = proxy::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = listener.local_addr().unwrap();
    let client = Client::new(address, "127.0.0.1", &credentials);
    let anonymous = Client::with_tls(address, "127.0.0.1", credentials.ca.clone(), None);
    let unreachable = ([127, 0, 0, 1], 1).into();
    let serving =
        tokio::spawn(async move { proxy::serve(listener, &[unreachable, member], &credentials).await });

    anonymous.status().await.unwrap_err();
    // More than fits into the client's window, so that the response stalls while the client does not read it.
    for _ in 0..8 {
        client.put("key", vec![0; 1 << 20]).await.unwrap();
    }
    let mut snapshot = client.snapshot().await.unwrap();
    serving.abort();
    tokio::time::sleep(Duration::from_secs(2)).await;

    // Unlike gRPC for Go, hyper notices a GOAWAY only at the next request, which it cancels.
    client.status().await.unwrap_err();
    // A new request takes a new connection, which a restarted member would accept.
    let refused = client.status().await.unwrap_err().to_string();
    assert!(refused.starts_with("failed to connect"), "{refused}");
    let mut length = 0;
    while let Some(part) = snapshot.message().await.unwrap() {
        length += part.blob.len();
    }
    assert!(length > 8 << 20, "{length}");
}
