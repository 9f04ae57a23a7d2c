//! With a paused clock, which the tests advance.

use std::collections::VecDeque;

use tokio::time::{advance, timeout};

use super::TrafficPolicy::{Cluster, Local};
use super::*;

const SECOND: Duration = Duration::from_secs(1);
const ALMOST: Duration = RESTART_WINDOW.saturating_sub(SECOND);

impl Pool {
    fn may_become_ready(&self, policy: TrafficPolicy) -> bool {
        self.hold_until(policy) > Instant::now()
    }
}

fn local(uid: &str, age: Duration) -> Backend {
    Backend::local(uid, uid, "127.64.0.1:1".parse().unwrap(), age)
}

/// A listed pool with these instances of this node.
fn pool(uids: &[&str]) -> Pool {
    let pool = Pool::new();
    assert!(pool.set_listed());
    for uid in uids {
        pool.add(local(uid, Duration::ZERO));
    }
    pool
}

/// The frontend of another controller, and its id.
const PEER: &str = "192.0.2.1:6443";

fn add_peer(pool: &Pool) {
    pool.add(Backend::remote("other", PEER.parse().unwrap()));
}

fn picked(pool: &Pool, policy: TrafficPolicy) -> Option<String> {
    pool.pick(policy).map(|picked| picked.id.clone())
}

#[tokio::test(start_paused = true)]
async fn ready_backend_with_fewest_connections_is_picked() {
    let pool = pool(&["a", "b"]);
    assert_eq!(picked(&pool, Cluster), None);
    pool.set_ready("a", None);
    pool.set_ready("b", None);
    let first = pool.pick(Cluster).unwrap();
    assert_eq!(first.id, "a");
    assert_eq!(picked(&pool, Cluster).as_deref(), Some("b"));
    drop(first);
    assert_eq!(picked(&pool, Cluster).as_deref(), Some("a"), "a closed connection does not count");
    pool.set_ready("a", Some("it shuts down"));
    assert_eq!(picked(&pool, Cluster).as_deref(), Some("b"));
}

#[tokio::test(start_paused = true)]
async fn temporary_instance_gets_no_connection_while_another_is_ready() {
    let pool = pool(&["temporary-kube-apiserver-n", "own"]);
    pool.set_ready("temporary-kube-apiserver-n", None);
    assert_eq!(picked(&pool, Local).as_deref(), Some("temporary-kube-apiserver-n"));
    pool.set_ready("own", None);
    let _busy = pool.pick(Local).unwrap();
    assert_eq!(picked(&pool, Local).as_deref(), Some("own"));
}

#[tokio::test(start_paused = true)]
async fn remote_backends_serve_cluster_policy_only_and_come_last() {
    let pool = pool(&[]);
    add_peer(&pool);
    pool.set_ready(PEER, None);
    assert_eq!(picked(&pool, Local), None);
    assert_eq!(picked(&pool, Cluster).as_deref(), Some(PEER));
    pool.add(local("own", Duration::ZERO));
    pool.set_ready("own", None);
    let mut kept = VecDeque::new();
    for expected in ["own", PEER, "own", PEER] {
        kept.push_back(pool.pick(Cluster).unwrap());
        assert_eq!(kept[kept.len() - 1].id, expected);
    }
    assert_eq!(picked(&pool, Local).as_deref(), Some("own"), "however many connections it has");
}

#[tokio::test(start_paused = true)]
async fn clients_are_held_only_while_an_instance_may_become_ready() {
    let pool = Pool::new();
    assert!(pool.may_become_ready(Local), "instances are not listed yet");
    assert!(pool.set_listed() && !pool.set_listed());
    assert!(!pool.may_become_ready(Local), "there are none");
    pool.add(local("a", Duration::ZERO));
    assert!(pool.may_become_ready(Local), "one has just started");
    pool.remove("a");
    assert!(!pool.may_become_ready(Local), "it was never ready");
    pool.add(local("b", Duration::ZERO));
    pool.set_ready("b", None);
    advance(100 * SECOND).await;
    assert!(pool.may_become_ready(Local), "it is ready");
    pool.remove("b");
    assert!(pool.may_become_ready(Local), "it was ready a moment ago");
    advance(RESTART_WINDOW).await;
    assert!(!pool.may_become_ready(Local), "it did not come back");
}

/// Otherwise the API server would wait for etcd, etcd for the kubelet, and the kubelet for the load balancer.
#[tokio::test(start_paused = true)]
async fn instance_that_stays_unready_does_not_hold_clients_forever() {
    let pool = pool(&["waiting"]);
    let begin = Instant::now();
    timeout(RESTART_WINDOW + SECOND, pool.wait(Local, false)).await.unwrap();
    // Tokio's clock ticks in milliseconds.
    assert!(begin.elapsed() < RESTART_WINDOW + Duration::from_millis(10));
    pool.set_ready("waiting", Some("another reason"));
    assert!(!pool.may_become_ready(Local));
    pool.restarted("waiting");
    assert!(pool.may_become_ready(Local), "its container has just started");
    advance(RESTART_WINDOW).await;
    pool.set_ready("waiting", None);
    assert!(pool.may_become_ready(Local));
    advance(100 * SECOND).await;
    pool.set_ready("waiting", Some("it does not answer"));
    timeout(ALMOST, pool.wait(Local, false)).await.unwrap_err();
    timeout(2 * SECOND, pool.wait(Local, false)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn container_that_ran_before_the_agent_started_holds_clients_for_less_time() {
    let pool = pool(&[]);
    pool.add(local("old", RESTART_WINDOW));
    assert!(pool.may_become_ready(Local), "it was not checked yet");
    advance(FIRST_CHECK).await;
    assert!(!pool.may_become_ready(Local));
    pool.add(local("young", RESTART_WINDOW.saturating_sub(FIRST_CHECK + SECOND)));
    advance(FIRST_CHECK).await;
    assert!(pool.may_become_ready(Local));
    advance(SECOND).await;
    assert!(!pool.may_become_ready(Local));
}

#[tokio::test(start_paused = true)]
async fn remote_backend_holds_clients_until_its_first_check_and_after_it_was_ready() {
    let pool = pool(&[]);
    add_peer(&pool);
    assert!(!pool.may_become_ready(Local));
    assert!(pool.may_become_ready(Cluster), "it was not checked yet");
    pool.set_ready(PEER, Some("it does not answer"));
    advance(FIRST_CHECK).await;
    assert!(!pool.may_become_ready(Cluster), "it may be waiting for this node's etcd");
    pool.set_ready(PEER, None);
    advance(100 * SECOND).await;
    assert!(pool.may_become_ready(Cluster));
    pool.set_ready(PEER, Some("it does not answer"));
    advance(ALMOST).await;
    assert!(pool.may_become_ready(Cluster), "it may come back");
    advance(SECOND).await;
    assert!(!pool.may_become_ready(Cluster));
    pool.set_ready(PEER, None);
    pool.remove(PEER);
    assert!(!pool.may_become_ready(Cluster), "it is no controller any more");
}

#[tokio::test(start_paused = true)]
async fn ready_remote_backend_serves_whatever_happens_on_this_node() {
    let pool = pool(&["dead"]);
    add_peer(&pool);
    pool.set_ready(PEER, None);
    advance(100 * SECOND).await;
    assert!(!pool.may_become_ready(Local));
    assert_eq!(picked(&pool, Cluster).as_deref(), Some(PEER));
    pool.remove("dead");
    assert_eq!(picked(&pool, Cluster).as_deref(), Some(PEER));
}

#[tokio::test(start_paused = true)]
async fn local_clients_are_refused_soon_while_another_controller_is_ready() {
    let pool = pool(&["own"]);
    add_peer(&pool);
    pool.set_ready("own", None);
    pool.set_ready(PEER, None);
    advance(100 * SECOND).await;
    assert!(pool.may_become_ready(Local));
    pool.set_ready("own", Some("it does not answer"));
    assert!(pool.may_become_ready(Local), "another instance may be about to be ready");
    timeout(LOCAL_WINDOW + Duration::from_millis(10), pool.wait(Local, false)).await.unwrap();
    assert!(pool.may_become_ready(Cluster));
    pool.set_ready(PEER, Some("it does not answer either"));
    assert!(pool.may_become_ready(Local), "no other controller can serve them");
    pool.set_ready(PEER, None);
    assert!(!pool.may_become_ready(Local));
    pool.set_ready("own", None);
    assert!(pool.may_become_ready(Local), "it is back");
}

#[tokio::test(start_paused = true)]
async fn unready_instances_hold_no_clients_until_the_checkpoint_runs() {
    let pool = pool(&["crashes", "leaves"]);
    pool.set_ready("leaves", None);
    pool.set_checkpoint(true);
    assert!(pool.may_become_ready(Local), "one is ready");
    pool.set_ready("leaves", Some("it shuts down"));
    assert!(!pool.may_become_ready(Cluster), "the kubelet must start the checkpoint");
    pool.remove("crashes");
    pool.add(local("crashes", Duration::ZERO));
    assert!(!pool.may_become_ready(Cluster));
    let checkpoint = "checkpoint-kube-apiserver-cp-1";
    pool.add(local(checkpoint, Duration::ZERO));
    assert!(pool.may_become_ready(Cluster));
    pool.set_checkpoint(false);
    assert!(pool.may_become_ready(Cluster));
}

#[tokio::test(start_paused = true)]
async fn new_agent_holds_clients_until_it_has_checked_its_own_instance() {
    let pool = pool(&[]);
    pool.add(local("old", RESTART_WINDOW));
    pool.add(Backend::remote("other", "192.0.2.1:6443".parse().unwrap()));
    pool.set_ready("192.0.2.1:6443", None);
    assert!(pool.may_become_ready(Local));
    pool.set_ready("old", Some("it fails"));
    assert!(!pool.may_become_ready(Local));
}
