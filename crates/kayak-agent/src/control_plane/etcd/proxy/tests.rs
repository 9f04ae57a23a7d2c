use tokio::io::{DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::*;

const DATA: u8 = 0x0;
const SETTINGS: u8 = 0x4;

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

/// Returns the ends of client and server, and what begins the shutdown when it is dropped.
fn connection() -> (DuplexStream, DuplexStream, oneshot::Sender<()>) {
    let ((client, from_client), (server, from_server)) = (duplex(1 << 20), duplex(1 << 20));
    let (serving, shutdown) = oneshot::channel();
    tokio::spawn(relay(from_client, from_server, async { assert!(shutdown.await.is_err()) }));
    (client, server, serving)
}

async fn assert_passes(from: &mut DuplexStream, to: &mut DuplexStream, frame: &[u8]) {
    from.write_all(frame).await.unwrap();
    assert_eq!(read_frame(to).await.unwrap(), frame);
}

#[tokio::test(start_paused = true)]
async fn slow_request_finishes_after_goaway_and_watches_end_later() {
    let (mut client, mut server, serving) = connection();
    assert_passes(&mut server, &mut client, &frame(SETTINGS, 0, &[])).await;
    sleep(DRAIN_TIMEOUT * 2).await;
    drop(serving);
    let start = Instant::now();
    assert_eq!(read_frame(&mut client).await.unwrap(), GRACEFUL_GOAWAY);
    // The client sent this before it read the GOAWAY.
    assert_passes(&mut client, &mut server, &frame(DATA, 0, b"request")).await;
    sleep(Duration::from_secs(9)).await;
    assert_passes(&mut server, &mut client, &frame(DATA, 0, b"response")).await;
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(start.elapsed().as_secs(), DRAIN_TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn goaway_follows_the_settings() {
    let (mut client, mut server, serving) = connection();
    drop(serving);
    sleep(Duration::from_secs(1)).await;
    assert_passes(&mut server, &mut client, &frame(SETTINGS, 0, &[])).await;
    assert_eq!(read_frame(&mut client).await.unwrap(), GRACEFUL_GOAWAY);
}

#[tokio::test(start_paused = true)]
async fn goaway_splits_neither_a_frame_nor_a_block_of_headers() {
    let (mut client, mut server, serving) = connection();
    assert_passes(&mut server, &mut client, &frame(SETTINGS, 0, &[])).await;
    let headers = frame(HEADERS, 0, &vec![1; 70_000]);
    server.write_all(&headers[..5]).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    drop(serving);
    sleep(Duration::from_secs(1)).await;
    server.write_all(&headers[5..]).await.unwrap();
    assert_eq!(read_frame(&mut client).await.unwrap(), headers);
    assert_passes(&mut server, &mut client, &frame(CONTINUATION, 0, b"more")).await;
    assert_passes(&mut server, &mut client, &frame(CONTINUATION, END_HEADERS, b"last")).await;
    assert_eq!(read_frame(&mut client).await.unwrap(), GRACEFUL_GOAWAY);
}

#[tokio::test(start_paused = true)]
async fn no_goaway_follows_that_of_the_server() {
    let (mut client, mut server, serving) = connection();
    assert_passes(&mut server, &mut client, &frame(SETTINGS, 0, &[])).await;
    assert_passes(&mut server, &mut client, &frame(GOAWAY, 0, &[0; 8])).await;
    drop(serving);
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
}
