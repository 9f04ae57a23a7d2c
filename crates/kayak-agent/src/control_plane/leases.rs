//! Frees the leases of leaders that died on this node.
//!
//! A controller manager or scheduler that shuts down releases its lease. After a power loss, the next leader would wait
//! until the lease expires; meanwhile pods get no addresses and Services no endpoints. The agent knows which instances still run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use kayak_core::base::chain::chain;
use kayak_core::base::names::{KUBE_APISERVER, LEADER_ELECTED};
use kayak_core::node::InstanceStatus;
use kayak_cri::CONTAINER_NAME;
use kayak_cri::v1::Container;
use kube::api::{Api, PostParams};

use crate::client::cluster::{self, ApiError, ClusterError};
use crate::client::runtime::{self, RuntimeError};
use crate::runner::retry::Retry;
use crate::status::StatusStore;

/// Kubernetes' default duration of a lease. Leases of a single controller last longer.
const USUAL_DURATION: Duration = Duration::from_secs(15);

type Frontends = BTreeMap<String, Vec<InstanceStatus>>;

#[derive(Debug, thiserror::Error)]
enum LeasesError {
    #[error(transparent)]
    Cluster(ClusterError),
    #[error("failed to get or free the lease `{name}`")]
    Lease {
        name: &'static str,
        #[source]
        source: ApiError,
    },
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
}

/// Checks the leases whenever an API server becomes ready, and whenever an instance starts or ends.
pub(crate) async fn run(kubeconfig: String, node: String, status_store: StatusStore) {
    let (mut checked, mut uncontested) = (None, Vec::new());
    let mut retry = Retry::new(&status_store);
    loop {
        let is_due = |frontends: &Frontends| api_is_ready(frontends) && checked != Some(instances(frontends));
        let result = tokio::select! {
            status = status_store.wait(|status| is_due(&status.frontends)) => {
                free_dead(&kubeconfig, &node).await.map(|held| {
                    (checked, uncontested) = (Some(instances(&status.frontends)), held);
                })
            }
            () = tokio::time::sleep(USUAL_DURATION), if !uncontested.is_empty() => {
                free_unless_renewed(&kubeconfig, &uncontested).await.map(|()| uncontested.clear())
            }
        };
        // Usual at the start: the RBAC rules may not exist yet.
        if let Err(error) = result {
            tracing::debug!("leases of dead holders expire by themselves: {}", chain(&error));
            retry.pause().await;
        }
    }
}

fn api_is_ready(frontends: &Frontends) -> bool {
    frontends.get(KUBE_APISERVER).is_some_and(|instances| instances.iter().any(|instance| instance.ready))
}

/// Returns the instances whose start or end makes another check necessary: this node's ready API servers, and its
/// elected components.
fn instances(frontends: &Frontends) -> BTreeSet<String> {
    let counts = |component: &str, instance: &InstanceStatus| {
        let here = instance.node.is_none();
        here && (LEADER_ELECTED.contains(&component) || (component == KUBE_APISERVER && instance.ready))
    };
    let all =
        frontends.iter().flat_map(|(component, instances)| instances.iter().map(move |i| (component, i)));
    all.filter(|(component, instance)| counts(component, instance)).map(|(_, i)| i.uid.clone()).collect()
}

async fn api(kubeconfig: &str) -> Result<Api<Lease>, LeasesError> {
    Ok(Api::namespaced(cluster::client(kubeconfig).await.map_err(LeasesError::Cluster)?, "kube-system"))
}

/// Returns the leases whose holder is [`Holder::OnlyInstanceOrDead`].
async fn free_dead(kubeconfig: &str, node: &str) -> Result<Vec<(&'static str, Lease)>, LeasesError> {
    let (leases, mut uncontested) = (api(kubeconfig).await?, Vec::new());
    for name in LEADER_ELECTED {
        let lease = leases.get_opt(name).await;
        let lease = lease.map_err(|source| LeasesError::Lease { name, source: source.into() })?;
        let Some(lease) = lease else { continue };
        // After the lease was read, so that a living holder is in the list.
        let running = runtime::running_system_containers().await?;
        match lease.spec.as_ref().map(|spec| holder(spec, node, &starts(&running, name))) {
            Some(Holder::Dead) => free(&leases, name, &lease).await?,
            Some(Holder::OnlyInstanceOrDead) => uncontested.push((name, lease)),
            Some(Holder::Unknown) | None => {}
        }
    }
    Ok(uncontested)
}

async fn free_unless_renewed(kubeconfig: &str, held: &[(&'static str, Lease)]) -> Result<(), LeasesError> {
    let leases = api(kubeconfig).await?;
    for (name, lease) in held {
        free(&leases, name, lease).await?;
    }
    Ok(())
}

/// Writes with the version that was read: a lease that was renewed or acquired meanwhile stays.
async fn free(leases: &Api<Lease>, name: &'static str, lease: &Lease) -> Result<(), LeasesError> {
    let mut lease = lease.clone();
    let holder = lease.spec.get_or_insert_default().holder_identity.replace(String::new());
    match leases.replace(name, &PostParams::default(), &lease).await {
        Ok(_) => tracing::info!(lease = name, holder, "freed a lease that its holder does not renew"),
        Err(kube::Error::Api(status)) if status.code == 409 => {}
        Err(source) => return Err(LeasesError::Lease { name, source: source.into() }),
    }
    Ok(())
}

/// Returns when the running instances of a component were created, in nanoseconds since 1970.
fn starts(running: &[Container], component: &str) -> Vec<i64> {
    let of_component =
        |container: &&Container| container.labels.get(CONTAINER_NAME).is_some_and(|name| name == component);
    running.iter().filter(of_component).map(|container| container.created_at).collect()
}

#[derive(Debug, PartialEq, Eq)]
enum Holder {
    /// The holder was on this node, and last renewed the lease before any of the running instances was created.
    Dead,
    /// The holder was on this node, where one instance runs. If that instance is only slow, it takes a freed lease back without a restart.
    OnlyInstanceOrDead,
    Unknown,
}

fn holder(lease: &LeaseSpec, node: &str, starts: &[i64]) -> Holder {
    // Holders identify themselves by host name and a random id: `HOST_ID`.
    let identity = lease.holder_identity.as_deref().and_then(|holder| holder.split_once('_'));
    let renewed = lease.renew_time.as_ref().map(|time| time.0.as_nanosecond());
    if identity.is_none_or(|(host, _)| host != node) {
        Holder::Unknown
    } else if starts.iter().all(|start| renewed.is_some_and(|renewed| renewed < i128::from(*start))) {
        Holder::Dead
    } else if starts.len() == 1 {
        Holder::OnlyInstanceOrDead
    } else {
        Holder::Unknown
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
    use k8s_openapi::jiff::Timestamp;

    use super::*;

    #[test]
    fn only_holders_on_this_node_that_cannot_be_alive_are_dead() {
        /// Holder, when it renewed, when the running instances were created; the verdict.
        type Row = (Option<&'static str>, Option<i64>, &'static [i64], Holder);
        let table: [Row; 10] = [
            (Some("cp-1_a"), Some(10), &[], Holder::Dead),
            (Some("cp-1_a"), Some(10), &[11], Holder::Dead),
            (Some("cp-1_a"), Some(10), &[11, 12], Holder::Dead),
            (Some("cp-1_a"), Some(10), &[9], Holder::OnlyInstanceOrDead),
            (Some("cp-1_a"), Some(10), &[11, 9], Holder::Unknown),
            (Some("cp-1_a"), None, &[11], Holder::OnlyInstanceOrDead),
            (Some("cp-10_a"), Some(10), &[], Holder::Unknown),
            (Some("cp-1"), Some(10), &[], Holder::Unknown),
            (Some(""), Some(10), &[], Holder::Unknown),
            (None, Some(10), &[], Holder::Unknown),
        ];
        for (identity, renewed, starts, expected) in table {
            let renew_time = renewed.map(|second| MicroTime(Timestamp::from_second(second).unwrap()));
            let holder_identity = identity.map(str::to_owned);
            let lease = LeaseSpec { holder_identity, renew_time, ..LeaseSpec::default() };
            let starts: Vec<_> = starts.iter().map(|second| second * 1_000_000_000).collect();
            assert_eq!(holder(&lease, "cp-1", &starts), expected, "{identity:?} {renewed:?} {starts:?}");
        }
    }

    #[test]
    fn leases_are_checked_when_an_instance_starts_or_an_api_server_becomes_ready() {
        let instance = |uid: &str, ready| InstanceStatus {
            uid: uid.into(),
            pod: uid.into(),
            address: [127, 64, 0, 1].into(),
            node: None,
            ready,
            reason: None,
        };
        let mut frontends = Frontends::from([
            (KUBE_APISERVER.to_owned(), vec![instance("api", false)]),
            ("kube-scheduler".to_owned(), vec![]),
        ]);
        assert!(!api_is_ready(&frontends));
        let first = instances(&frontends);
        frontends.insert(KUBE_APISERVER.to_owned(), vec![instance("api", true)]);
        assert!(api_is_ready(&frontends));
        let second = instances(&frontends);
        assert_ne!(first, second);
        frontends.insert("kube-scheduler".to_owned(), vec![instance("scheduler", false)]);
        let third = instances(&frontends);
        assert_ne!(second, third);
        frontends.insert("kube-scheduler".to_owned(), vec![instance("scheduler", true)]);
        assert_eq!(third, instances(&frontends));
        let remote = InstanceStatus { node: Some("cp-2".into()), ..instance("remote", true) };
        frontends.insert(KUBE_APISERVER.to_owned(), vec![instance("api", false), remote]);
        assert!(api_is_ready(&frontends), "another controller's API server will do");
        assert!(third.is_superset(&instances(&frontends)), "nothing has started on this node");
    }
}
