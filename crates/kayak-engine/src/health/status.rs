//! Reports the health of a cluster. Nodes, their agents and runtimes, and the API are queried independently, each with
//! a timeout, so that one failure does not hide the rest. Unknown values are `None`, with the reason beside them.
//!
//! ```text
//! ask ──Answers──▶ nodes, etcd, balancers, checks, certificates ──▶ Report      watch: repeated on change
//!                  problems, leases, pods, dns
//! ```

mod applications;
mod ask;
mod balancers;
mod certificates;
mod checks;
mod dns;
mod etcd;
mod leases;
mod mounts;
mod network;
mod nodes;
mod pods;
mod problems;
mod rejected;
mod room;
mod servers;
mod vip;
mod watch;
mod workloads;

pub use applications::ApplicationsReport;
pub use balancers::{BalancerReport, ServerReport};
pub use certificates::{CertificateReport, certificates};
pub use checks::CheckReport;
pub use etcd::{EtcdReport, MemberReport};
pub use nodes::{ComponentReport, NodeReport};
pub use problems::Problem;
pub use vip::VipReport;
pub use watch::watch;

use std::time::Instant;

use k8s_openapi::jiff::Timestamp;
use kayak_core::cluster::Cluster;
use kayak_core::node::disk::Level;
use kayak_core::node::released;
use kayak_core::object::Object;
use kayak_core::plan::ContainerState;
use kayak_core::render::assets::AssetsError;
use serde::Serialize;
use time::OffsetDateTime;

use crate::cluster::ClusterHandle;
use crate::cluster::disks::DiskReport;
use crate::health::diagnose;
use crate::reconcile::check;
pub(crate) use ask::list;
use ask::{Answers, ApiAnswer};
pub(crate) use problems::{PROBE, serves, write};

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    pub cluster: String,
    #[serde(flatten, serialize_with = "released::healthy")]
    pub healthy: bool,
    pub nodes: Vec<NodeReport>,
    pub etcd: EtcdReport,
    /// One per node.
    pub balancers: Vec<BalancerReport>,
    pub vip: Option<VipReport>,
    pub applications: ApplicationsReport,
    /// The containers of the cluster's own components, as the container runtimes list them.
    pub components: Vec<ComponentReport>,
    /// Whether the API answers, but rejects writes. Then only what rejects them can be fixed.
    pub rejects_writes: bool,
    /// Causes that no check covers, such as webhooks without pods.
    pub problems: Vec<Problem>,
    pub checks: Vec<CheckReport>,
    /// Sorted by expiry.
    pub certificates: Vec<CertificateReport>,
    /// The disks with nodes, volumes and backups.
    pub disks: Vec<DiskReport>,
    /// How long collecting the report took.
    pub seconds: f64,
}

impl Report {
    /// Clears the values that change constantly, so that two reports can be compared.
    #[must_use]
    pub fn settled(&self) -> Self {
        Self {
            etcd: self.etcd.settled(),
            applications: self.applications.settled(),
            disks: self.disks.iter().map(room::settled).collect(),
            seconds: 0.0,
            ..self.clone()
        }
    }

    /// Whether the nodes' disk is full. Most other failures follow from that, and no command repairs them.
    pub fn has_full_disk(&self) -> bool {
        self.disks.iter().any(|it| it.has_nodes && it.level == Level::Full)
    }

    fn of(cluster: &Cluster, objects: &[Object], answers: &Answers, now: OffsetDateTime) -> Self {
        let agents = check::of_agents(cluster, objects).into_iter();
        let api = check::of_api(cluster, objects).into_iter();
        let report = |check| checks::report(check, cluster, objects, answers);
        let checks: Vec<_> = agents.chain(api).map(report).collect();
        let mut nodes: Vec<_> =
            cluster.nodes.iter().map(|node| nodes::report(cluster, node, answers)).collect();
        let joined = nodes::joined(cluster, answers);
        let certificates = certificates::report(&answers.certificates, now);
        let timestamp = Timestamp::from_second(now.unix_timestamp()).unwrap_or_default();
        let mut problems: Vec<_> = room::full_disks(&answers.disks).collect();
        problems.extend(network::find(cluster, answers));
        problems.extend(answers.api().iter().flat_map(|api| find_problems(cluster, answers, api, timestamp)));
        let runs =
            |node: &NodeReport| node.state == Some(ContainerState::Running) && node.troubles.is_empty();
        Self {
            cluster: cluster.name().into(),
            healthy: checks.iter().all(|check| check.holds == Some(true))
                && problems.is_empty()
                && nodes.iter().all(runs)
                && joined.iter().all(|node| node.ready == Some(true))
                && certificates.iter().all(|certificate| certificate.days.is_some_and(|days| days >= 0)),
            etcd: etcd::report(cluster, answers),
            balancers: cluster.nodes.iter().map(|node| balancers::report(node, answers)).collect(),
            vip: vip::report(cluster, answers),
            applications: applications::report(cluster, objects, answers),
            components: cluster.nodes.iter().flat_map(|node| nodes::components(node, answers)).collect(),
            nodes: {
                nodes.extend(joined);
                nodes
            },
            rejects_writes: answers.api().is_ok_and(|api| api.evidence.refused.is_some()),
            problems,
            checks,
            certificates,
            disks: answers.disks.clone(),
            seconds: answers.seconds,
        }
    }
}

fn find_problems(cluster: &Cluster, answers: &Answers, api: &ApiAnswer, now: Timestamp) -> Vec<Problem> {
    let mut found = problems::find(&api.evidence, api);
    found.extend(room::find(&cluster.config, api, now));
    // If the API accepts no writes, nobody can renew a lease.
    if api.evidence.refused.is_none() {
        found.extend(leases::find(&api.leases, answers));
    }
    found.extend(pods::find(api, answers, now));
    found.extend(dns::find(cluster, api, answers));
    found
}

/// Collects a report. Fails only if the cluster's assets cannot be read.
pub async fn report(cluster: &ClusterHandle) -> Result<Report, AssetsError> {
    let start = Instant::now();
    let objects = cluster.objects()?;
    let mut answers = ask::all(cluster, objects).await;
    answers.seconds = start.elapsed().as_secs_f64();
    let mut report = Report::of(&cluster.assets.cluster, objects, &answers, OffsetDateTime::now_utc());
    report.applications.warnings.extend(mounts::warnings(cluster, &answers).await);
    report.problems.extend(diagnose::lost_majority(cluster, &report).await);
    Ok(report)
}

/// Returns what keeps the network from doing what the configuration promises.
pub async fn network_problems(cluster: &ClusterHandle) -> Result<Vec<Problem>, AssetsError> {
    Ok(network::find(&cluster.assets.cluster, &ask::all(cluster, cluster.objects()?).await))
}

#[cfg(test)]
pub(crate) mod tests {
    use kayak_core::cluster::{Images, MachineFacts};
    use kayak_core::config::Config;
    use kayak_core::node::Status;
    use kayak_core::plan::Fact;

    use super::*;

    pub(crate) fn cluster(controllers: u32, workers: u32) -> Cluster {
        let config = Config { controllers, workers, ..Config::default() };
        let images = Images::of("v1.36.3", |name| Ok::<_, ()>(name.into())).unwrap();
        Cluster::resolve(config, "", images, &MachineFacts::default()).unwrap()
    }

    #[test]
    fn settled_reports_ignore_the_raft_index_but_not_health() {
        let cluster = cluster(1, 0);
        let report = |raft_index: u64, healthy: bool| {
            let id = "8e9e05c52164694d".to_owned();
            let member = kayak_core::node::MemberStatus { id, raft_index, healthy, ..Default::default() };
            let status = Status { etcd: Some(member), ..Status::default() };
            let answers = ask::tests::answers(&[("controller-0", status)]);
            Report::of(&cluster, &[], &answers, OffsetDateTime::UNIX_EPOCH)
        };
        assert_ne!(report(1, true), report(2, true));
        assert_eq!(report(1, true).settled(), report(2, true).settled());
        assert_ne!(report(1, true).settled(), report(1, false).settled());
    }

    #[test]
    fn report_is_complete_if_nothing_answers() {
        let cluster = cluster(3, 3);
        let mut answers = ask::tests::answers(&[]);
        for node in &cluster.nodes {
            let reason = "the driver did not answer within 1 s";
            let answer =
                ask::NodeAnswer { state: Fact::Unknown(reason.into()), look: Fact::Unknown(reason.into()) };
            answers.nodes.insert(node.name.clone(), answer);
        }
        let report = Report::of(&cluster, &[], &answers, OffsetDateTime::UNIX_EPOCH);
        assert!(!report.healthy);
        assert_eq!((report.nodes.len(), report.balancers.len(), report.etcd.members.len()), (6, 6, 3));
        assert!(report.checks.iter().all(|check| check.holds != Some(true) && check.reason.is_some()));
        assert!(report.nodes.iter().all(|node| node.ready.is_none() && node.reason.is_some()));
        assert!(report.balancers.iter().all(|it| it.servers.is_none() && it.reason.is_some()));
    }
}
