use k8s_openapi::jiff::Timestamp;

use super::*;
use crate::control_plane::etcd::alarms::Alarm;
use crate::control_plane::etcd::client::AlarmType;
use crate::control_plane::etcd::maintenance::Maintenance;
use crate::control_plane::etcd::{MembersError, conditions};

/// Writes versions of one object until the quota is reached: the member drops the old ones by itself.
#[tokio::test]
#[ignore = "needs a built bundle"]
async fn full_database_is_freed_of_history() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = nodes(root.path(), 1);
    let node = &mut nodes[0];
    node.options.command.retain(|argument| !argument.starts_with("--quota-backend-bytes"));
    node.options.command.push("--quota-backend-bytes=20000000".into());
    fs::write(&node.options.files.bootstrap, "").unwrap();
    node.start();
    node.wait(|member| member.healthy).await;
    let client = node.client();
    let mut writes = 0;
    while client.put("key", vec![0; 1 << 20]).await.is_ok() {
        writes += 1;
        assert!(writes < 100, "the quota does not work");
    }
    node.wait(|member| member.reason.as_ref().is_some_and(|reason| reason.contains("read-only"))).await;
    timeout(TIMEOUT, node.wait(|member| member.healthy)).await.unwrap();
    client.put("key", vec![0; 1 << 20]).await.unwrap();
}

/// The restored member has another id than the one that raised the alarm.
#[tokio::test]
#[ignore = "needs a built bundle"]
async fn snapshot_of_a_full_database_accepts_writes_with_a_larger_quota() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = nodes(root.path(), 1);
    let node = &mut nodes[0];
    node.options.command.push("--quota-backend-bytes=8000000".into());
    fs::write(&node.options.files.bootstrap, "").unwrap();
    node.start();
    let former = node.wait(|member| member.healthy).await.id;
    let mut writes = 0;
    while node.client().put(format!("key-{writes}"), vec![0; 1 << 20]).await.is_ok() {
        node.client().commit().await;
        writes += 1;
        assert!(writes < 100, "the quota does not work");
    }
    node.wait(|member| member.reason.as_ref().is_some_and(|reason| reason.contains("read-only"))).await;
    node.member().with_others().unwrap().save_snapshot(&node.options.files.snapshot).await.unwrap();
    node.kill().await;

    node.options.command.pop();
    node.order(Order::Restore);
    start_alone(node).await;
    assert_ne!(node.wait(|member| member.healthy).await.id, former);
    node.client().put("key", "value").await.unwrap();
}

#[tokio::test]
#[ignore = "needs a built bundle"]
async fn corruption_alarm_ends_with_its_member_only() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = nodes(root.path(), 1);
    let node = &mut nodes[0];
    fs::write(&node.options.files.bootstrap, "").unwrap();
    node.start();
    node.wait(|member| member.healthy).await;
    let client = node.client();
    let alarm = |member| Alarm { member, kind: AlarmType::Corrupt };
    let own = alarm(client.status().await.unwrap().id());
    client.raise_alarm(own).await;
    client.raise_alarm(alarm(7)).await;
    let cleared = async {
        while client.status().await.unwrap().errors.len() > 1 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, cleared).await.unwrap();
    assert!(client.put("key", "value").await.is_err());
    client.clear_alarm(own).await.unwrap();
    client.put("key", "value").await.unwrap();
}

#[tokio::test]
#[ignore = "needs a built bundle"]
async fn leader_defragments_all_members_when_it_is_worthwhile_and_all_are_healthy() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = nodes(root.path(), 3);
    fs::write(&nodes[0].options.files.bootstrap, "").unwrap();
    nodes.iter_mut().for_each(Node::start);
    all_vote(&nodes).await;
    let (first, client) = (nodes[0].member(), nodes[0].client());
    let members = first.with_others().unwrap();
    members.move_leader(Some(&first.node)).await.unwrap();
    let is_large = async |node: &Node| {
        // Pages are free after the next commits.
        for _ in 0..3 {
            node.client().put("key", "small").await.unwrap();
            node.client().commit().await;
        }
        node.client().status().await.unwrap().db_size > 32 << 20
    };
    let large = async |nodes: &[Node]| join_all(nodes.iter().map(is_large)).await;

    for _ in 0..40 {
        client.put("key", vec![0; 1 << 20]).await.unwrap();
    }
    let mut maintenance = Maintenance::default();
    // Nothing is free. After a defragmentation here, the rounds below would rest.
    for _ in 0..2 {
        maintenance.round(&first).await.unwrap();
    }

    client.compact(client.status().await.unwrap().revision()).await.unwrap();
    nodes[2].kill().await;
    assert!(matches!(maintenance.round(&first).await, Err(MembersError::Unhealthy(_))));
    nodes[2].start();
    all_vote(&nodes).await;
    assert_eq!(large(&nodes).await, [true; 3]);
    maintenance.round(&first).await.unwrap();
    assert_eq!(large(&nodes).await, [false; 3]);
    assert!(client.status().await.unwrap().is_leader(), "etcd drops writes while leadership moves");

    members.move_leader(Some(&nodes[1].options.name)).await.unwrap();
    assert_eq!(members.compact_and_defragment().await.unwrap()[2].node, nodes[1].options.name);

    let asked = Timestamp::now().as_millisecond();
    let clock = conditions::clock(&first.node, first.address.ip(), &first.credentials).await.unwrap();
    assert!((asked..=Timestamp::now().as_millisecond()).contains(&clock));
}
