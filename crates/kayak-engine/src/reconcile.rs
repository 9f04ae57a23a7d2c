//! The control loop: observe, plan, lint, execute. Every command that changes a cluster runs it, and so does the simulator.

pub(crate) mod check;
pub mod drain;
pub mod execute;
pub mod observe;
pub mod remote;
pub mod roles;
pub mod settings;
pub mod shutdown;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::cluster::Cluster;
use kayak_core::node::disk::{self, NoSpace};
use kayak_core::node::shutdown::StopMode;
use kayak_core::object::fields::{Change, changes};
use kayak_core::object::{Object, ObjectId};
use kayak_core::pki::is_root;
use kayak_core::plan::{
    ContainerState, Desired, Fact, Misnamed, Named, NodeSeen, Observed, PhaseId, Plan, Step, Update,
    Violation, is_pruned, lint, plan,
};
use kayak_core::render::assets::AssetsError;
use kayak_system::pace::timeout;
use serde::{Deserialize, Serialize};

use crate::api;
use crate::cluster::{ClusterHandle, disks};
use crate::driver::{Cause, DriverError};
use crate::event::{Event, Listener};
use crate::reconcile::execute::{ExecuteError, Executor, require_manager};
use crate::reconcile::observe::{ObserveError, observe};
use crate::reconcile::roles::RoleError;
use crate::reconcile::settings::SettingError;

/// How many differences an error lists.
const SHOWN: usize = 8;

/// What a run does, and how far it goes.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// The directory in which this machine keeps the cluster's assets.
    pub directory: &'a Utf8Path,
    /// The keys and certificates that were issued for the assets, with the reason.
    pub issued: &'a BTreeMap<String, String>,
    /// What to revert, remove and recover.
    pub named: &'a Named,
    /// The last phase to execute.
    pub until: Option<PhaseId>,
    /// The timeout of each gate.
    pub timeout: Duration,
    pub stop_mode: StopMode,
    /// A plan that was recorded earlier. It is only executed if nothing has changed since.
    pub recorded: Option<&'a Decision>,
    /// Builds the bundle if it is missing. Called before nodes are created from it.
    pub build_bundle: &'a (dyn Fn() -> Result<(), Cause> + Sync),
}

/// A plan, and the observations that it was computed from.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    pub plan: Plan,
    pub observed: Observed,
}

#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    #[error(transparent)]
    Observe(#[from] ObserveError),
    #[error(transparent)]
    Assets(#[from] AssetsError),
    #[error("`{id}` is missing in `{directory}/tls`, and the cluster was created with it")]
    LostKey { id: String, directory: Utf8PathBuf },
    #[error(transparent)]
    Misnamed(#[from] Misnamed),
    #[error(transparent)]
    Role(#[from] RoleError),
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    /// The plan breaks a rule of [`lint`].
    #[error("refused to execute a plan that {0}")]
    Unsafe(Violation),
    #[error("the cluster has changed since this was planned:{}", differences(.0))]
    Changed(Vec<Change>),
    #[error(transparent)]
    Bundle(Cause),
    #[error(transparent)]
    Driver(DriverError),
    #[error(transparent)]
    Execute(#[from] ExecuteError),
}

fn differences(changes: &[Change]) -> String {
    let mut text = String::new();
    for Change { field, from, to } in changes.iter().take(SHOWN) {
        let value = |value: &Option<String>| value.clone().unwrap_or_else(|| "nothing".into());
        let _ = write!(text, "\n  {field}: {} → {}", value(from), value(to));
    }
    text
}

/// Brings a cluster to its desired state. Returns whether all phases were executed.
pub async fn reconcile(
    cluster: &ClusterHandle,
    options: &Options<'_>,
    report: Listener<'_>,
) -> Result<bool, ReconcileError> {
    let Options { directory, issued, named, timeout, stop_mode, .. } = *options;
    let decision = decide(cluster, directory, issued, named).await?;
    if let Some(recorded) = options.recorded {
        decision.require_same(recorded)?;
    }
    report_exceptions(&decision, named, report);
    let needs_bundle = provide_images(cluster, &decision, options, report).await?;
    let executor = Executor { cluster, directory, report, timeout, stop_mode };
    let phases = &decision.plan.phases;
    let (assets, others) = phases.split_at(phases.iter().take_while(|it| it.id == PhaseId::Assets).count());
    for phase in assets {
        executor.phase(phase).await?;
    }
    // Before any node depends on them.
    cluster.driver.distribute(directory, needs_bundle, report).await.map_err(ReconcileError::Driver)?;
    for phase in others {
        if let Some(last) = options.until.filter(|last| phase.id > *last) {
            report(Event::Stopped { after: last });
            return Ok(false);
        }
        if let Err(error) = executor.phase(phase).await {
            return Err(Box::pin(explained(cluster, error)).await.into());
        }
    }
    Ok(true)
}

/// The etcd of a former first machine does not start, since its member was removed. The other controllers know why.
async fn explained(cluster: &ClusterHandle, error: ExecuteError) -> ExecuteError {
    let desired = &cluster.assets.cluster;
    let ask = async {
        // Only the node's load balancer leads to them.
        let kubeconfig = cluster.assets.kubeconfig().replace(&desired.api_url(), &Cluster::local_api_url());
        let client = api::client(&kubeconfig).await?;
        require_manager(&ClusterHandle::with_client(cluster.assets.clone(), cluster.driver.clone(), client))
            .await
    };
    if !desired.config.join || !desired.machines.is_empty() {
        return error;
    }
    match timeout(Duration::from_secs(5), ask).await {
        Ok(Err(managed @ ExecuteError::Managed(_))) => managed,
        _ => error,
    }
}

/// Observes a cluster and plans, without any change. The parameters are those of [`Options`].
pub async fn decide(
    cluster: &ClusterHandle,
    directory: &Utf8Path,
    issued: &BTreeMap<String, String>,
    named: &Named,
) -> Result<Decision, ReconcileError> {
    let mut observed = observe(cluster, directory, issued).await?;
    if named.keep_programs {
        observed.accept_programs();
    }
    if let Some(id) = lost_key(&observed) {
        return Err(ReconcileError::LostKey { id: id.into(), directory: directory.into() });
    }
    let objects: Vec<_> = cluster.objects()?.iter().map(Object::id).collect();
    if let Some(misnamed) = named.misnamed(&objects, &observed) {
        return Err(misnamed.into());
    }
    if observed.api.known().is_ok() {
        require_manager(cluster).await?;
    }
    roles::check(cluster, directory, &observed, named).await?;
    settings::check(cluster, &observed).await?;
    let plan = plan(&Desired { cluster: &cluster.assets.cluster, objects: &objects, named }, &observed);
    require_safe(&plan, &observed)?;
    let needs = disks::needs(cluster, &plan).await.map_err(ReconcileError::Driver)?;
    disk::require("restore the data", &needs)?;
    tracing::info!("plan:\n{plan}");
    Ok(Decision { plan, observed })
}

fn require_safe(plan: &Plan, seen: &Observed) -> Result<(), ReconcileError> {
    lint(plan, seen).into_iter().next().map_or(Ok(()), |found| Err(ReconcileError::Unsafe(found)))
}

impl Executor<'_> {
    /// Lints and executes a plan with which an operation prepares a cluster for [`reconcile`], or does without it.
    pub(crate) async fn run(&self, plan: &Plan, seen: &Observed) -> Result<(), ReconcileError> {
        require_safe(plan, seen)?;
        for phase in plan.phases.iter().filter(|phase| !phase.steps.is_empty()) {
            Box::pin(self.phase(phase)).await?;
        }
        Ok(())
    }
}

/// Finds a key that the whole cluster depends on and that would be issued again, although nodes exist.
fn lost_key(observed: &Observed) -> Option<&str> {
    let exists = observed.nodes.values().any(|node| node.container != ContainerState::Absent);
    observed.assets.issue.keys().map(String::as_str).find(|id| is_root(id)).filter(|_| exists)
}

impl Decision {
    fn require_same(&self, recorded: &Self) -> Result<(), ReconcileError> {
        if recorded.observed.is_same_state(&self.observed) && recorded.plan == self.plan {
            return Ok(());
        }
        // Both were read from JSON or can be written to it.
        let value = |observed| serde_json::to_value(observed).unwrap_or_default();
        let (then, now) = (value(&recorded.observed), value(&self.observed));
        Err(ReconcileError::Changed(changes(&then, &now, false)))
    }
}

/// Reports, at every run, what stays different from the configuration until it is named.
fn report_exceptions(decision: &Decision, named: &Named, report: Listener<'_>) {
    let Decision { plan, observed } = decision;
    if let Fact::Known(api) = &observed.api {
        for (id, edits) in api.edits() {
            if !named.revert.iter().any(|name| id.is_called(name)) {
                report(Event::LeftAlone { object: id.clone(), edits: edits.to_vec() });
            }
        }
    }
    let is_removed = |id: &ObjectId| is_pruned(id) || named.removes(id);
    for object in observed.stale_objects().into_iter().filter(|id| !is_removed(id)) {
        report(Event::Stale { object });
    }
    for skipped in &plan.skipped {
        report(Event::Skipped { skipped: skipped.clone() });
    }
    if let (Fact::Unknown(_), false) = (&observed.api, named.remove.is_empty()) {
        report(Event::RemovalSkipped);
    }
}

/// Prepares the images of nodes that are going to be created. The bundle is only required for new nodes, for nodes with
/// another specification and for running nodes that lack images; others can start with the images that they have. Returns whether
/// it is required.
async fn provide_images(
    cluster: &ClusterHandle,
    decision: &Decision,
    options: &Options<'_>,
    report: Listener<'_>,
) -> Result<bool, ReconcileError> {
    let created: Vec<_> = decision
        .plan
        .steps()
        .filter_map(|step| match step {
            Step::CreateNode(node) => decision.observed.nodes.get(node),
            _ => None,
        })
        .collect();
    let loads = decision.plan.steps().any(|step| matches!(step, Step::LoadImages { .. }));
    let is_new = |node: &&NodeSeen| node.container == ContainerState::Absent || !node.outdated.is_empty();
    let updates = decision.observed.nodes.values().any(|node| node.update == Some(Update::All));
    let needs_bundle = loads || updates || created.iter().any(is_new);
    if needs_bundle {
        (options.build_bundle)().map_err(ReconcileError::Bundle)?;
    }
    if created.is_empty() {
        return Ok(needs_bundle);
    }
    let start = Instant::now();
    cluster.driver.prepare_images().await.map_err(ReconcileError::Driver)?;
    report(Event::ImagesPrepared { seconds: start.elapsed().as_secs_f64() });
    Ok(needs_bundle)
}
