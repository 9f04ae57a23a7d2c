//! Assigns addresses and nodes to Services. All controllers compute the assignments. The one with etcd's leader stores
//! them, which needs no second election.

use std::time::Duration;

use futures::future::{OptionFuture, join_all};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::jiff::Timestamp;
use kayak_core::base::chain::chain;
use kayak_core::base::names::{JOINED_CONFIG_MAP, NODES_CONFIG_MAP};
use kayak_core::node::NodeConfig;
use kayak_core::node::services::{
    Assignment, Endpoints, Facts, Host, Mode, Node, Service, approved_addresses, assign, publish_rules,
    published_udp,
};
use kayak_system::pace::timeout;
use kube::api::{Api, Patch, PatchParams, PostParams};
use tokio::time::sleep;

use super::liveness::Liveness;
use super::{Failure, RECHECK, TIMEOUT, machine, watch_services};
use crate::client::cluster::{self, ApiError};
use crate::client::mirror::{self, Data, Mirror};
use crate::client::raw::Raw;
use crate::control_plane::etcd;
use crate::status::StatusStore;

pub(crate) const SUBJECT: &str = "addresses of services";
/// Until all Services have their assignments: only the controller with etcd's leader stores them.
const PAUSE: Duration = Duration::from_millis(250);

/// What is watched only while there are Services.
struct Watches {
    nodes: Mirror<Node>,
    endpoints: Mirror<Endpoints>,
    approved: [Mirror<Data>; 2],
    liveness: Liveness,
}

impl Watches {
    fn start(kubeconfig: &str, status_store: &StatusStore) -> Self {
        Self {
            nodes: Mirror::of::<core::Node>(kubeconfig, Api::all, "", Node::of, status_store),
            endpoints: Mirror::of::<EndpointSlice>(kubeconfig, Api::all, "", Endpoints::of, status_store),
            approved: [NODES_CONFIG_MAP, JOINED_CONFIG_MAP]
                .map(|name| mirror::config_map(kubeconfig, name, status_store)),
            liveness: Liveness::default(),
        }
    }

    async fn facts(&mut self, mode: &Mode) -> Facts {
        let (mut nodes, endpoints) = (self.nodes.get().await, self.endpoints.get().await);
        let approved = join_all(self.approved.iter_mut().map(Mirror::get)).await.concat();
        let approved: Vec<_> = approved.into_iter().map(approved_addresses).collect();
        nodes.retain(|node| {
            approved
                .iter()
                .filter_map(|all| all.get(&node.name))
                .any(|own| node.host.addresses.iter().all(|it| own.contains(it)))
        });
        let can_move = nodes.len() > 1 && matches!(mode, Mode::Pool(_) | Mode::Publish(_));
        let dead = self.liveness.dead(if can_move { &nodes } else { &[] });
        Facts { nodes, endpoints, dead, machine: Host::default() }
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.nodes.changed() => {}
            () = self.endpoints.changed() => {}
            () = self.liveness.changed() => {}
            () = sleep(RECHECK) => {}
        }
    }
}

pub(crate) async fn run(config: NodeConfig, etcd: etcd::Client, status_store: StatusStore) {
    let (mut mirror, mut watches) = (watch_services(&status_store), None);
    loop {
        let services = mirror.get().await;
        let facts = if services.is_empty() {
            watches = None;
            Facts::default()
        } else {
            watches
                .get_or_insert_with(|| Watches::start(&config.kubeconfig, &status_store))
                .facts(&config.services)
                .await
        };
        let done = timeout(TIMEOUT, reconcile(&config, &etcd, &services, facts)).await;
        let done = done.unwrap_or_else(|late| Err(late.into()));
        match &done {
            Ok(_) => status_store.resolved(SUBJECT),
            Err(error) => status_store.transient_trouble(
                SUBJECT,
                &format!("LoadBalancer Services keep their former addresses: {}.", chain(&**error)),
            ),
        }
        tokio::select! {
            () = mirror.changed() => {}
            Some(()) = OptionFuture::from(watches.as_mut().map(Watches::changed)) => {}
            () = sleep(PAUSE), if !matches!(done, Ok(true)) => {}
        }
    }
}

/// Returns whether all Services had their assignments already.
async fn reconcile(
    config: &NodeConfig,
    etcd: &etcd::Client,
    services: &[Service],
    mut facts: Facts,
) -> Result<bool, Failure> {
    let interfaces = if let Mode::Publish(interfaces) = &config.services { &interfaces[..] } else { &[] };
    if !interfaces.is_empty() {
        facts.machine = machine::look(interfaces, services).await?;
    }
    let mut assigned = assign(&config.services, services, &facts);
    // Not what the API has: a user may just have changed the port of a published Service to that of SSH.
    if !interfaces.is_empty() && (services.is_empty() || config.publishes_with_others || etcd.leads().await?)
    {
        let rules = publish_rules(&config.cluster, interfaces, &assigned, &facts.nodes);
        machine::apply(&rules, published_udp(&assigned, &facts.nodes)).await?;
    }
    assigned.retain(|(service, assignment)| !service.has(assignment));
    // Services show the addresses of the leader's machine.
    if config.publishes_with_others && !etcd.leads().await? {
        return Ok(true);
    }
    if !assigned.is_empty() && etcd.leads().await? {
        let client = cluster::client(&config.kubeconfig).await?;
        // One that the API refuses must not hold up the others.
        let stored =
            join_all(assigned.iter().map(|(service, assignment)| store(&client, service, assignment))).await;
        stored.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(assigned.is_empty())
}

async fn store(client: &kube::Client, service: &Service, assignment: &Assignment) -> Result<(), Failure> {
    let (patch, event) = service.patch_and_event(assignment, &format!("{:.0}", Timestamp::now()));
    let services = Api::<Raw<core::Service>>::namespaced(client.clone(), &service.namespace);
    match services
        .patch_status(&service.name, &PatchParams::default(), &Patch::Strategic(patch))
        .await
        .map_err(ApiError::from)
    {
        // The watch brings the newer state.
        Err(ApiError::Refused { code: 404 | 409, .. }) => return Ok(()),
        patched => drop(patched?),
    }
    tracing::info!(service = service.id(), ?assignment, "assigned");
    let events = Api::<core::Event>::namespaced(client.clone(), &service.namespace);
    events.create(&PostParams::default(), &serde_json::from_value(event)?).await?;
    Ok(())
}
