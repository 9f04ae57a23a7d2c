use std::collections::BTreeMap;

use kayak_core::cluster::Role;
use kayak_core::health::fix::Fix;
use kayak_core::node::UserPodStatus;
use kayak_core::node::disk::Disk;
use kayak_core::node::services::{Assignment, Summary};
use kayak_core::plan::{Check, ContainerState};
use kayak_engine::cluster::disks::DiskReport;
use kayak_engine::health::status::{EtcdReport, MemberReport};

use super::*;

fn report() -> Report {
    let node = |name: &str, ready| NodeReport {
        name: name.into(),
        role: Role::Controller,
        address: "10.0.0.2".into(),
        joined: false,
        state: Some(ContainerState::Running),
        ready,
        reason: None,
        kubelet: Some("v1.36.3".into()),
        containerd: None,
        user_pods: BTreeMap::new(),
        troubles: Vec::new(),
    };
    let member = |name: &str, leader| MemberReport {
        name: name.into(),
        id: Some("8e9e05c52164694d".into()),
        leader,
        learner: Some(false),
        healthy: Some(true),
        raft_index: Some(1234),
        lag: Some(0),
        db_size: Some(4_361_000),
        quota_used: Some(1),
        reason: None,
    };
    let server = |node: &str, reason: Option<&str>| ServerReport {
        node: node.into(),
        pod: "kube-apiserver".into(),
        ready: reason.is_none(),
        reason: reason.map(str::to_owned),
    };
    let check = |check: Check, holds, reason: Option<&str>| CheckReport {
        text: check.to_string(),
        check,
        holds,
        reason: reason.map(str::to_owned),
        since: None,
        fixes: Vec::new(),
    };
    Report {
        applications: kayak_engine::health::status::ApplicationsReport::default(),
        cluster: "lab".into(),
        healthy: false,
        nodes: vec![node("controller-0", Some(true)), node("controller-1", None)],
        etcd: EtcdReport {
            leader: Some("controller-0".into()),
            members: vec![member("controller-0", true), member("controller-1", false)],
            ..EtcdReport::default()
        },
        balancers: vec![
            BalancerReport {
                node: "controller-0".into(),
                servers: Some(vec![
                    server("controller-0", None),
                    server("controller-1", Some("connection refused")),
                ]),
                reason: None,
            },
            BalancerReport {
                node: "controller-1".into(),
                servers: None,
                reason: Some("the agent did not answer".into()),
            },
        ],
        vip: Some(VipReport {
            address: "10.0.0.250".into(),
            holder: Some("controller-0".into()),
            reason: None,
        }),
        components: Vec::new(),
        rejects_writes: false,
        problems: vec![Problem {
            what: "webhook `a` rejects requests".into(),
            since: Some("2026-01-01T12:00:00Z".into()),
            fix: Some(Fix::delete("b")),
        }],
        checks: vec![
            check(Check::ApiServes, Some(true), None),
            check(Check::NodeReady("controller-1".into()), None, Some("the API did not answer")),
            check(Check::UnitsReady("controller-1".into()), Some(false), Some("containerd exited")),
        ],
        certificates: vec![CertificateReport {
            name: "admin".into(),
            used: None,
            expires: Some("2027-11-21".into()),
            days: Some(364),
            reason: None,
        }],
        disks: Vec::new(),
        seconds: 0.25,
    }
}

fn plain(lines: &[String]) -> String {
    anstream::adapter::strip_str(&lines.join("\n")).to_string()
}

#[test]
fn problems_come_first_and_unknown_values_are_question_marks() {
    let expected = "\
cluster `lab` is unhealthy (checked in 0.2 s)

✗ webhook `a` rejects requests (since 2026-01-01T12:00:00Z): `kayak kubectl delete b` fixes it
? unknown whether node `controller-1` is Ready: the API did not answer
✗ containerd or kubelet is down on `controller-1`: containerd exited

NODE          STATE    READY  ROLE        ADDRESS   KUBELET  CONTAINERD
controller-0  running  yes    controller  10.0.0.2  v1.36.3  ?
controller-1  running  ?      controller  10.0.0.2  v1.36.3  ?

ETCD          ID                ROLE      HEALTHY  RAFT INDEX  BEHIND  SIZE
controller-0  8e9e05c52164694d  leader    yes      1234        0       4.3 MB
controller-1  8e9e05c52164694d  follower  yes      1234        0       4.3 MB

last backup: none; see `kayak backup --help`

LOAD BALANCER  READY API SERVERS  NOT READY
controller-0   controller-0       controller-1 (connection refused)
controller-1   ?                  the agent did not answer

VIRTUAL ADDRESS  NODE
10.0.0.250       controller-0

✓ the API answers
✓ certificates are valid; `admin` expires first, in 364 days, on 2027-11-21";
    assert_eq!(plain(&details(&report())), expected);
}

#[test]
fn checks_with_one_cause_share_a_line() {
    let mut report = report();
    let since = Some("2026-01-01T12:00:00Z".into());
    let failed = CheckReport { since, ..report.checks[2].clone() };
    let rejected = CheckReport { reason: Some("x, since the API rejects its pods".into()), ..failed.clone() };
    report.checks = vec![failed.clone(), rejected, failed.clone(), failed];
    let text = plain(&problems(&report)[1..]);
    assert_eq!(
        text,
        "✗ containerd or kubelet is down on `controller-1` (and 2 more checks): containerd exited, since \
             2026-01-01T12:00:00Z"
    );
}

#[test]
fn checkpoints_of_user_pods_are_listed() {
    let mut report = report();
    let checkpointed = UserPodStatus {
        generation: Some("000002-3f".into()),
        of: Some("web-0".into()),
        active: true,
        reason: None,
    };
    let user_pods = [("home/disk", UserPodStatus::default()), ("home/web-0", checkpointed)];
    report.nodes[1].user_pods = user_pods.map(|(pod, status)| (pod.to_owned(), status)).into();
    let text = plain(&details(&report));
    let expected = "
CHECKPOINTED POD  NODE          CHECKPOINT  OF     STATE
home/disk         controller-1  none               idle
home/web-0        controller-1  000002-3f   web-0  active
";
    assert!(text.contains(expected), "{text}");
}

#[test]
fn almost_full_database_is_one_problem() {
    let mut report = report();
    let mut text = |used| {
        report.etcd.members.iter_mut().for_each(|member| member.quota_used = Some(used));
        plain(&details(&report))
    };
    assert!(!text(80).contains("quota"));
    assert_eq!(text(81).matches("✗ etcd's database uses 81 % of its quota: ").count(), 1);
}

#[test]
fn certificates_that_expire_soon_are_problems() {
    let mut report = report();
    let expires = |days| CertificateReport { days: Some(days), ..report.certificates[0].clone() };
    report.certificates = vec![expires(-1), expires(29), expires(30)];
    let text = plain(&details(&report));
    assert!(text.contains("✗ certificate `admin`: expired on 2027-11-21"), "{text}");
    assert!(text.contains("✗ certificate `admin`: expires in 29 days, on 2027-11-21"), "{text}");
    assert!(!text.contains("certificates are valid"), "{text}");
}

fn disk(available: u64) -> DiskReport {
    let disk = Disk { path: "/var/lib/kayak".into(), capacity: 50_000_000_000, available, ..Disk::default() };
    DiskReport { level: disk.level(), disk, has_nodes: true }
}

#[test]
fn healthy_cluster_fits_one_screen() {
    let mut report =
        Report { healthy: true, problems: Vec::new(), disks: vec![disk(20_000_000_000)], ..report() };
    report.checks.truncate(1);
    report.nodes.truncate(1);
    let expected = "\
cluster `lab` is healthy (checked in 0.2 s)

NODE          STATE    READY  ROLE        ADDRESS   KUBELET
controller-0  running  yes    controller  10.0.0.2  v1.36.3

etcd: 2 of 2 members are healthy, `controller-0` leads
virtual address: 10.0.0.250 on `controller-0`
disk: `/var/lib/kayak` has 20.0 GB of 50.0 GB free
last backup: none; see `kayak backup --help`
checks: 1 of 1 pass; `kayak status --verbose` shows everything";
    assert_eq!(plain(&overview(&report)), expected);

    let service =
        Summary { name: "long".repeat(20), ports: vec!["80/tcp".into()], assignment: Assignment::Unassigned };
    report.applications.warnings.push("a warning".into());
    for (nodes, services) in [(1, 40), (6, 3), (40, 0), (40, 40)] {
        report.nodes = vec![report.nodes[0].clone(); nodes];
        report.applications.services = vec![service.clone(); services];
        let lines = overview(&report);
        assert!(lines.len() < 24 && lines.iter().all(|line| line.chars().count() <= 80), "{}", plain(&lines));
    }
}

#[test]
fn full_disk_is_shown_instead_of_its_consequences() {
    let mut report = Report { disks: vec![disk(0)], ..report() };
    report.problems[0] = Problem { what: "the disk is full".into(), since: None, fix: None };
    let text = plain(&overview(&report));
    assert!(text.contains("\n✗ the disk is full\n  2 more problems may follow from that\n"), "{text}");
    assert!(plain(&details(&report)).contains("containerd exited"));
}
