//! Enforces NetworkPolicies, with one table of nftables that outlives the agent.
//!
//! The CNI plugin holds each new pod until the node's rules have it, and until the nodes with isolated pods have confirmed that their
//! rules have it, too. While the cluster has no policy, there is no table, and the agent watches nothing but policies.

mod claims;
mod confirm;
mod objects;
mod requests;
mod sandboxes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::node::NodeConfig;
use kayak_core::policy::{
    self, Api, Claim, Direction, Objects, Owner, Progress, Sandbox, TABLE, Table, View,
};
use kayak_system::pace;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

use self::confirm::{Confirmations, Pinger};
use self::objects::Source;
use self::requests::Start;
use self::sandboxes::Sandboxes;
use crate::client::runtime::RuntimeError;
use crate::network::{conntrack, nftables};
use crate::runner::retry;
use crate::status::StatusStore;

const SUBJECT: &str = "NetworkPolicies";
const SILENT_NODES: &str = "confirmations of pods";
/// How long a new pod waits for the agent to see it in the API. Then the kubelet gets an error, and tries again.
const WATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new pod waits for other nodes. Then it starts without access to their isolated pods.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// Between pings while a pod waits, and otherwise.
const INTERVALS: [Duration; 2] = [Duration::from_millis(25), Duration::from_secs(1)];

#[derive(Debug, thiserror::Error)]
enum PolicyError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("failed to remove the connections of former pods")]
    Connections(#[source] io::Error),
    #[error("failed to ping other nodes")]
    Ping(#[source] io::Error),
}

/// The line that the CNI plugin sends for a new pod.
#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) sandbox: String,
    pub(crate) owner: Owner,
}

/// Says why the pod must not start yet.
pub(crate) type Answer = Result<(), String>;

#[derive(Clone, PartialEq)]
pub(crate) struct Settings {
    node: String,
    is_enabled: bool,
    api: Api,
}

impl Settings {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let frontends = config.frontends.iter().filter(|frontend| frontend.component == KUBE_APISERVER);
        let others = frontends.flat_map(|frontend| frontend.peers.values()).map(std::net::SocketAddr::ip);
        let own = config.controller.as_ref().map(|_| config.address);
        Self {
            node: config.name.clone(),
            is_enabled: config.pod_network.as_ref().is_some_and(|network| network.policies),
            api: Api { address: config.api_address, controllers: others.chain(own).collect() },
        }
    }
}

/// Runs also where policies are off: it removes the table, and answers the plugin until the CNI configuration has changed.
pub(crate) fn start(settings: &Settings, status_store: &StatusStore, tasks: &mut JoinSet<()>) {
    let (starts, requests) = mpsc::unbounded_channel();
    let (claims, to_publish) = watch::channel(Vec::new());
    let source = Source::new(settings, status_store);
    tasks.spawn(requests::serve(source.policies(), starts, status_store.clone()));
    tasks.spawn(claims::publish(to_publish, status_store.clone()));
    let enforcer = tokio::sync::Mutex::new(Enforcer {
        settings: settings.clone(),
        status_store: status_store.clone(),
        source,
        requests,
        claims,
        sandboxes: Sandboxes::default(),
        confirmations: Confirmations::default(),
        starting: Vec::new(),
        table: None,
        owners: BTreeMap::new(),
    });
    let status_store = status_store.clone();
    tasks.spawn(async move {
        let consequence = "The node's rules for NetworkPolicies are not up to date, and new pods wait";
        retry::keep(&status_store, SUBJECT, consequence, || async { enforcer.lock().await.run().await })
            .await;
    });
}

/// Returns how many packets the policies have denied in each direction, since the agent or the first policy came.
pub(crate) async fn dropped_packets() -> io::Result<Vec<(String, u64)>> {
    let (has_table, mut dropped) = (nftables::has_table(TABLE).await?, Vec::new());
    for direction in Direction::BOTH {
        let mut packets = 0;
        if has_table {
            let chain = policy::denying_chain(direction);
            let listed = nftables::run(&["--json", "list", "chain", "inet", TABLE, &chain], "").await?;
            let listed: Value = serde_json::from_str(&listed)?;
            let counter = |item: &Value| item.pointer("/rule/expr/0/counter/packets")?.as_u64();
            packets = kayak_core::object::list(&listed["nftables"]).filter_map(counter).sum();
        }
        dropped.push((direction.to_string(), packets));
    }
    Ok(dropped)
}

struct Enforcer {
    settings: Settings,
    status_store: StatusStore,
    source: Source,
    requests: mpsc::UnboundedReceiver<Start>,
    claims: watch::Sender<Vec<Claim>>,
    sandboxes: Sandboxes,
    confirmations: Confirmations,
    starting: Vec<Starting>,
    /// What the kernel has, if that is known.
    table: Option<Table>,
    /// The UID of each address' pod in these rules.
    owners: BTreeMap<IpAddr, String>,
}

/// A pod that the plugin holds.
struct Starting {
    start: Start,
    since: Instant,
    /// The pod's link, and the time since which the rules have the pod.
    loaded: Option<(String, Instant)>,
}

impl Enforcer {
    async fn run(&mut self) -> Result<Infallible, PolicyError> {
        let deletions = nftables::Deletions::watch()?;
        // The rules of the former agent know the pods of other nodes, and the copy on the disk does not.
        let mut keeps_rules = self.table.is_none() && nftables::has_table(TABLE).await?;
        let mut deleted = Box::pin(deletions.of_table(TABLE));
        let mut pinger = None;
        loop {
            self.source.update();
            keeps_rules &= !self.source.is_from_api() && self.starting.is_empty();
            if !keeps_rules {
                self.enforce().await?;
            }
            self.status_store.resolved(SUBJECT);
            loop {
                self.release();
                let pings = self.confirmations.pings();
                if pings.is_empty() {
                    pinger = None;
                } else {
                    pinger.get_or_insert_with(Pinger::default).send(&pings).map_err(PolicyError::Ping)?;
                }
                let is_waiting = !self.starting.is_empty();
                tokio::select! {
                    Some(start) = self.requests.recv() => {
                        self.sandboxes.add(&start.request);
                        self.starting.push(Starting { start, since: Instant::now(), loaded: None });
                    }
                    () = self.source.changed() => {}
                    answers = Pinger::answers(pinger.as_ref()) => {
                        self.confirmations.confirm(&answers.map_err(PolicyError::Ping)?);
                    }
                    result = &mut deleted => {
                        result?;
                        deleted = Box::pin(deletions.of_table(TABLE));
                        keeps_rules = false;
                        self.table = self.table.take().filter(|table| *table == Table::default());
                    }
                    () = sleep(INTERVALS[usize::from(!is_waiting)]), if is_waiting || !pings.is_empty() => continue,
                }
                break;
            }
        }
    }

    /// Brings the kernel's rules up to date.
    async fn enforce(&mut self) -> Result<(), PolicyError> {
        let objects = self.source.objects();
        let sandboxes = if objects.policies.is_empty()
            && self.starting.iter().all(|it| !it.start.has_api || self.source.is_from_api())
        {
            self.sandboxes.forget_all();
            BTreeMap::new()
        } else {
            self.sandboxes.list().await?
        };
        let new = self.starting.iter().filter(|it| it.loaded.is_none());
        let new: Vec<_> =
            new.filter_map(|it| Some(sandboxes.get(&it.start.request.sandbox)?.link.clone())).collect();
        let (settings, current, mut confirmations) =
            (self.settings.clone(), self.table.take(), self.confirmations.clone());
        let all: Vec<_> = sandboxes.values().cloned().collect();
        // The agent's only thread relays the connections to the API, too.
        let compiled = spawn_blocking(move || {
            let compiled = Compiled::new(&settings, &objects, &all, &new, &mut confirmations);
            (compiled.table.script(current.as_ref()), compiled, confirmations)
        });
        let (script, compiled, confirmations) = compiled.await.map_err(io::Error::other)?;
        // Before the rules confirm an address' next owner, which could continue these connections.
        let former = self.owners.iter().filter(|(address, uid)| compiled.owners.get(*address) != Some(uid));
        let former: BTreeSet<_> = former.map(|(address, _)| *address).collect();
        if !former.is_empty() && compiled.table != Table::default() {
            let removed = spawn_blocking(move || conntrack::remove_flows_of(&former));
            removed.await.map_err(io::Error::other)?.map_err(PolicyError::Connections)?;
        }
        if !script.is_empty() {
            nftables::run(&["--file", "-"], &script).await?;
        }
        let has_policies = compiled.table != Table::default();
        for starting in self.starting.iter_mut().filter(|it| it.loaded.is_none()) {
            let link = sandboxes.get(&starting.start.request.sandbox).map(|sandbox| sandbox.link.clone());
            let is_known = link.as_ref().is_some_and(|link| compiled.known.contains(link));
            let is_complete = self.source.is_from_api() && (is_known || !has_policies);
            if is_complete || !starting.start.has_api {
                starting.loaded = Some((link.unwrap_or_default(), Instant::now()));
            }
        }
        self.claims.send_if_modified(|claims| std::mem::replace(claims, compiled.claims) != *claims);
        (self.table, self.owners, self.confirmations) =
            (Some(compiled.table), compiled.owners, confirmations);
        Ok(())
    }

    /// Answers the plugins that need not wait any longer.
    fn release(&mut self) {
        for starting in std::mem::take(&mut self.starting) {
            let answer = match &starting.loaded {
                None if starting.since.elapsed() < pace::scaled(WATCH_TIMEOUT) => None,
                // The API may refuse the object of a static pod. The rules treat the pod as unknown.
                None if starting.start.request.owner.uid.is_none() && self.source.is_from_api() => {
                    Some(Ok(()))
                }
                None => Some(Err("the node's agent has not seen the pod in the API yet".to_owned())),
                Some((link, _)) if !starting.start.has_api || !self.confirmations.is_expected(link) => {
                    Some(Ok(()))
                }
                Some((_, since)) if since.elapsed() < pace::scaled(CONFIRM_TIMEOUT) => None,
                Some((link, _)) => {
                    self.confirmations.give_up(link, Instant::now());
                    Some(Ok(()))
                }
            };
            match answer {
                // The runtime may have ended the plugin.
                Some(answer) => drop(starting.start.answer.send(answer)),
                None => self.starting.push(starting),
            }
        }
        match self.confirmations.complaint(Instant::now()) {
            Some(sentence) => self.status_store.trouble(SILENT_NODES, &sentence),
            None => self.status_store.resolved(SILENT_NODES),
        }
    }
}

struct Compiled {
    table: Table,
    owners: BTreeMap<IpAddr, String>,
    claims: Vec<Claim>,
    /// The links whose pods the objects have.
    known: BTreeSet<String>,
}

impl Compiled {
    /// `new` are the links of the pods that start.
    fn new(
        settings: &Settings,
        objects: &Objects,
        sandboxes: &[Sandbox],
        new: &[String],
        confirmations: &mut Confirmations,
    ) -> Self {
        let view = View::new(&settings.node, objects, sandboxes);
        let progress = |sandbox: &Sandbox| (sandbox.link.clone(), view.progress(&sandbox.link));
        let progress: BTreeMap<_, _> = sandboxes.iter().map(progress).collect();
        confirmations.update(&progress, new, || view.isolated_on_other_nodes());
        Self {
            table: policy::compile(&view, &settings.api, &confirmations.unconfirmed()),
            owners: view.owners(),
            claims: view.claims(),
            known: progress
                .into_iter()
                .filter(|(_, it)| *it != Progress::Unknown)
                .map(|(link, _)| link)
                .collect(),
        }
    }
}
