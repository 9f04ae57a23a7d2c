//! Executes the phases of a plan.

mod restore;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use camino::{Utf8Path, Utf8PathBuf};
use futures::stream::{self, FuturesUnordered};
use futures::{StreamExt as _, TryStreamExt as _};
use kayak_core::base::chain::chain;
use kayak_core::base::names::{KUBE_APISERVER, LEADER_ELECTED, TEMPORARY_PREFIX, UPDATE_FROM};
use kayak_core::base::paths::{
    BINARY, BINARY_DIR, ETCD_BOOTSTRAP_FILE, ETCD_ORDER_FILE, ETCD_SNAPSHOT_FILE, GIVEN_VOLUMES_DIR,
    MANIFEST_DIR, REPORTED_CONTROLLERS,
};
use kayak_core::base::ports::API_PORT;
use kayak_core::cluster::Node;
use kayak_core::health::cause::Failure;
use kayak_core::node::shutdown::StopMode;
use kayak_core::object::ObjectId;
use kayak_core::plan::{Check, Phase, PhaseId, Step, node_id, temporary_mirrors};
use kayak_core::render::assets::{AssetsError, Content};
use kayak_core::render::invitation::invitation_id;
use kayak_core::render::registry::REGISTRIES_DIR;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::api::{self, ApiError};
use crate::cluster::{ClusterHandle, failure, volumes};
use crate::driver::{DriverError, ExecIo, ExecOutput, FileContent, NodeFile};
use crate::event::{Event, Listener};
use crate::reconcile::check::{self, GateError};
use crate::reconcile::drain::{self, DrainError};
use crate::reconcile::remote::{self, RemoteError};
use crate::reconcile::shutdown;
use crate::store::asset_dir::{self, AssetDirError};
use crate::store::keystore;

/// How many nodes are created or started at the same time: each needs the disk and a processor for a moment.
const PARALLEL: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum ExecuteError {
    #[error(transparent)]
    Node(#[from] DriverError),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Drain(#[from] DrainError),
    #[error(transparent)]
    Gate(#[from] Box<GateError>),
    /// The phase's gate would not open.
    #[error("{0}")]
    CannotStart(Failure),
    #[error(transparent)]
    AssetDir(#[from] AssetDirError),
    #[error("failed to read `{path}`")]
    Read { path: Utf8PathBuf, source: std::io::Error },
    #[error("the manifests could not be read")]
    Assets(#[source] AssetsError),
    #[error("`{command}` failed on node `{node}`: {stderr}")]
    Command { node: String, command: String, stderr: String },
    #[error("etcd's member on `{0}` cannot be removed: no controller remains that could do it")]
    NoController(String),
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// Its objects would be replaced by outdated ones.
    #[error("the cluster is managed on the machine of `{0}`")]
    Managed(String),
    #[error("only the objects are restored on `{node}`: {trouble}")]
    NoVolumes { node: String, trouble: String },
    #[error("the plan names `{0}`, which is not among the assets")]
    NotAnAsset(String),
}

pub struct Executor<'a> {
    pub cluster: &'a ClusterHandle,
    /// The asset directory.
    pub directory: &'a Utf8Path,
    pub report: Listener<'a>,
    /// The timeout of each gate.
    pub timeout: Duration,
    pub stop_mode: StopMode,
}

impl Executor<'_> {
    /// Executes the steps of a phase in order, then waits for all checks of its gate together.
    pub(crate) async fn phase(&self, phase: &Phase) -> Result<(), ExecuteError> {
        let start = Instant::now();
        (self.report)(Event::PhaseStarted { phase: phase.id });
        // Until its first order, a recovery can be taken back.
        let is_order = |step: &Step| matches!(step, Step::Order { .. });
        let mut can_abandon = phase.steps.iter().any(is_order);
        for steps in phase.steps.chunk_by(|one, next| one.node().is_some() && next.node().is_some()) {
            if let Err(error) = self.parallel(phase.id, steps).await {
                if can_abandon {
                    self.abandon_restore(phase).await;
                }
                return Err(error);
            }
            can_abandon &= !steps.iter().any(is_order);
        }
        let waits: FuturesUnordered<_> = phase
            .gate
            .iter()
            .map(|check| check::wait(self.cluster, check, self.timeout, self.report))
            .collect();
        tokio::select! {
            biased;
            opened = waits.try_collect::<()>() => opened?,
            failure = failure::failure(self.cluster, &phase.gate) => return Err(ExecuteError::CannotStart(failure)),
        }
        (self.report)(Event::PhaseDone { phase: phase.id, seconds: start.elapsed().as_secs_f64() });
        Ok(())
    }

    /// Executes the steps of each node in order, and several nodes at the same time.
    async fn parallel(&self, phase: PhaseId, steps: &[Step]) -> Result<(), ExecuteError> {
        let mut nodes: BTreeMap<Option<&str>, Vec<&Step>> = BTreeMap::new();
        for step in steps {
            nodes.entry(step.node()).or_default().push(step);
        }
        let nodes = nodes.into_values().map(|steps| async move {
            for step in steps {
                let (start, text) = (Instant::now(), step.to_string());
                (self.report)(Event::StepStarted { step: text.clone() });
                self.step(phase, step).await?;
                (self.report)(Event::StepDone { step: text, seconds: start.elapsed().as_secs_f64() });
            }
            Ok(())
        });
        stream::iter(nodes).buffer_unordered(PARALLEL).try_collect().await
    }

    async fn step(&self, phase: PhaseId, step: &Step) -> Result<(), ExecuteError> {
        let (cluster, driver) = (self.cluster, &self.cluster.driver);
        match step {
            Step::WriteAssets { .. } => asset_dir::write(self.directory, &cluster.assets)?,
            &Step::RecordRotation { step, is_done } => {
                keystore::record_rotation(self.directory, step, is_done).map_err(AssetDirError::Io)?;
                driver.distribute(self.directory, false, self.report).await?;
            }
            Step::EncryptSecrets => keystore::encrypt_again(cluster.client()).await?,
            Step::LoadImages { node, .. } => driver.load_images(&cluster.node_id(node)).await?,
            Step::PrepareNetwork => driver.prepare(&cluster.cluster_spec()).await?,
            Step::CreateNode(name) => {
                driver.create(&cluster.node_spec(self.node(name)?)).await?;
                self.introduce_promoted(name).await?;
            }
            Step::Bootstrap(node) => self.put(node, ETCD_BOOTSTRAP_FILE, FileContent::private("")).await?,
            Step::Order { node, order } => {
                self.put(node, ETCD_ORDER_FILE, FileContent::private(order.word())).await?;
            }
            Step::GiveEtcdData { node, file } => {
                self.put(node, ETCD_SNAPSHOT_FILE, FileContent::CopyOf(file.clone())).await?;
            }
            Step::GiveVolumes { node, file } => {
                self.put(node, &given_volumes(file), FileContent::CopyOf(file.clone())).await?;
            }
            Step::CheckVolumes(node) => self.check_volumes(node).await?,
            Step::MoveVolumes { from, to } => volumes::move_to(cluster.client(), from, to).await?,
            Step::CreateVolumes => self.create_volumes().await?,
            Step::Demote(node) => remote::demote(cluster, node, self.timeout).await?,
            Step::ForgetNode(node) => remote::forget_node(cluster, node).await?,
            Step::WriteFiles { node, paths } => self.write_files(node, paths).await?,
            Step::InstallKayak(node) => install_kayak(cluster, node).await?,
            Step::UpdateNode(name) => {
                driver.update(&cluster.node_spec(self.node(name)?)).await?;
                cluster.forget(name);
            }
            Step::UpdateJoined { node, from } => self.update_joined(node, from).await?,
            Step::StopNode(name) => {
                shutdown::stop(driver.as_ref(), &[cluster.node_id(name)], self.stop_mode, self.report)
                    .await?;
            }
            Step::StartNode(name) => driver.start(&cluster.node_id(name)).await?,
            Step::PlaceTemporary(node) => self.place_temporary(node).await?,
            Step::Apply(ids) => self.apply(ids, false).await?,
            Step::TakeOver => self.apply(&[invitation_id()], true).await?,
            Step::Revert(ids) => self.apply(ids, true).await?,
            Step::Delete(ids) => self.delete(ids).await?,
            Step::HandOver(node) => {
                let api_server = format!("{MANIFEST_DIR}/{TEMPORARY_PREFIX}{KUBE_APISERVER}.yaml");
                self.remove_manifests(node, |path| path != api_server).await?;
            }
            Step::RemoveTemporary(node) => self.remove_temporary(node).await?,
            Step::Drain(node) if phase != PhaseId::Remove => {
                drain::drain_for_restart(cluster, node, self.timeout, self.report).await?;
            }
            Step::Drain(node) => drain::drain(cluster, node, self.timeout, self.report).await?,
            Step::Uncordon(node) => {
                // The node may have been the only controller.
                check::wait(cluster, &Check::ApiServes, self.timeout, self.report).await?;
                drain::uncordon(cluster, node).await?;
            }
            Step::DeleteInstances(node) => self.delete_instances(node).await?,
            Step::RemoveMember(node) => remove_member(cluster, node, false).await?,
            Step::RemoveNode(node) => driver.remove(&cluster.node_id(node)).await?,
        }
        Ok(())
    }

    fn node(&self, name: &str) -> Result<&Node, ExecuteError> {
        let mut nodes = self.cluster.assets.cluster.nodes.iter();
        nodes.find(|node| node.name == name).ok_or_else(|| ExecuteError::NotAnAsset(name.into()))
    }

    /// Gives a new node the addresses of promoted controllers, which are not in its files. All others may have lost their data.
    async fn introduce_promoted(&self, node: &str) -> Result<(), ExecuteError> {
        let ClusterHandle { assets, driver, promoted, .. } = self.cluster;
        if promoted.is_empty()
            || driver.get(&self.cluster.node_id(node), REPORTED_CONTROLLERS.into()).await?.is_some()
        {
            return Ok(());
        }
        let all: BTreeMap<_, _> =
            assets.cluster.controllers().map(|it| (&it.name, it.at(API_PORT))).collect();
        self.put(node, REPORTED_CONTROLLERS, FileContent::private(json!(all).to_string())).await
    }

    async fn update_joined(&self, node: &str, from: &str) -> Result<(), ExecuteError> {
        self.request_update(node, Some(from)).await?;
        let updated =
            check::wait(self.cluster, &Check::NodeUpdated(node.into()), self.timeout, self.report).await;
        if updated.is_err() {
            // Otherwise the node might be updated days later, unattended.
            self.request_update(node, None).await?;
        }
        Ok(updated?)
    }

    async fn request_update(&self, node: &str, from: Option<&str>) -> Result<(), ApiError> {
        let (id, request) = (node_id(node), json!({ "metadata": { "annotations": { UPDATE_FROM: from } } }));
        let nodes = api::handle(self.cluster.client(), &id);
        let patched = nodes.patch(node, &PatchParams::default(), &Patch::Merge(request)).await;
        patched.map(drop).map_err(ApiError::object("annotate", &id))
    }

    async fn put(&self, node: &str, path: &str, content: FileContent) -> Result<(), ExecuteError> {
        let file = NodeFile { path: path.into(), content };
        Ok(self.cluster.driver.put(&self.cluster.node_id(node), &[file]).await?)
    }

    async fn write_files(&self, node: &str, paths: &[String]) -> Result<(), ExecuteError> {
        let assets = self.cluster.assets.node_files(node);
        let file = |path: &String| match assets.get(path) {
            Some(content) => Ok(node_file(path, content)),
            // Of a registry that is no longer configured.
            None if path.starts_with(REGISTRIES_DIR) => {
                Ok(NodeFile { path: path.into(), content: FileContent::private(Vec::new()) })
            }
            None => Err(ExecuteError::NotAnAsset(path.clone())),
        };
        let files = paths.iter().map(file).collect::<Result<Vec<_>, _>>()?;
        self.cluster.driver.put(&self.cluster.node_id(node), &files).await?;
        self.cluster.forget(node);
        Ok(())
    }

    async fn apply(&self, ids: &[ObjectId], force: bool) -> Result<(), ExecuteError> {
        // Again, since a former first machine reaches the API only after its node has started.
        require_manager(self.cluster).await?;
        let objects = self.cluster.objects().map_err(ExecuteError::Assets)?;
        let chosen: Vec<_> = objects.iter().filter(|object| ids.contains(&object.id())).collect();
        for (object, edits) in api::apply(self.cluster.client(), &chosen, force).await? {
            (self.report)(Event::LeftAlone { object, edits });
        }
        Ok(())
    }

    /// Deletes objects, and with a Node its pods: the API would keep them for a minute, and rollouts would wait.
    async fn delete(&self, ids: &[ObjectId]) -> Result<(), ExecuteError> {
        let client = self.cluster.client();
        api::delete(client, ids).await?;
        for node in ids.iter().filter(|id| id.kind == "Node") {
            api::delete(client, &drain::pods_of(client, &node.name).await?).await?;
            remote::forget_controller(client, &node.name).await?;
        }
        Ok(())
    }

    async fn delete_instances(&self, node: &str) -> Result<(), ExecuteError> {
        let client = self.cluster.client();
        let mut pods = drain::pods_of(client, node).await?;
        let is_instance = |name: &str| LEADER_ELECTED.iter().any(|component| name.starts_with(component));
        pods.retain(|pod| pod.namespace.as_deref() == Some("kube-system") && is_instance(&pod.name));
        Ok(api::delete(client, &pods).await?)
    }

    /// Writes the temporary control plane's manifests. If an interrupted or failed run left other ones, the node restarts:
    /// a kubelet that has not seen an API yet does not replace running static pods.
    async fn place_temporary(&self, node: &str) -> Result<(), ExecuteError> {
        let (driver, id) = (&self.cluster.driver, self.cluster.node_id(node));
        let mut is_changed = false;
        for (path, content) in self.cluster.assets.temporary_manifests() {
            let placed = driver.get(&id, Utf8Path::new(&path)).await?;
            is_changed |= placed.is_some_and(|placed| Content::File(placed) != *content);
        }
        let manifests = self.cluster.assets.temporary_manifests();
        let files: Vec<_> = manifests.map(|(path, content)| node_file(&path, content)).collect();
        driver.put(&id, &files).await?;
        if is_changed {
            driver.stop(&id).await?;
            driver.start(&id).await?;
        }
        Ok(())
    }

    /// Removes manifests of the temporary control plane.
    async fn remove_manifests(&self, node: &str, which: impl Fn(&str) -> bool) -> Result<(), ExecuteError> {
        let paths = self.cluster.assets.temporary_manifests().map(|(path, _)| path);
        let manifests = paths.filter(|path| which(path));
        let remove: Vec<_> = ["rm".to_owned(), "-f".into()].into_iter().chain(manifests).collect();
        run(self.cluster, node, &remove).await
    }

    async fn remove_temporary(&self, node: &str) -> Result<(), ExecuteError> {
        self.remove_manifests(node, |_| true).await?;
        check::wait(self.cluster, &Check::TemporaryGone(node.into()), self.timeout, self.report).await?;
        // The kubelet would delete the mirror pods some seconds later.
        let mirrors: Vec<_> = temporary_mirrors(node).collect();
        Ok(api::delete(self.cluster.client(), &mirrors).await?)
    }
}

/// Returns where a node gets an archive of volumes.
fn given_volumes(archive: &Utf8Path) -> String {
    format!("{GIVEN_VOLUMES_DIR}/{}", archive.file_name().unwrap_or_default())
}

/// Refuses to change a cluster that another machine has taken over.
pub(crate) async fn require_manager(cluster: &ClusterHandle) -> Result<(), ExecuteError> {
    if !cluster.assets.cluster.config.join || cluster.assets.cluster.joined.is_some() {
        return Ok(());
    }
    remote::managers(cluster).await?.pop().map_or(Ok(()), |node| Err(ExecuteError::Managed(node)))
}

/// Removes a node's etcd member. Asks one remaining controller after another, since any may be down; etcd refuses if
/// the removal would cost it the majority. With `dry_run`, only asks whether the removal is possible.
pub(crate) async fn remove_member(
    cluster: &ClusterHandle,
    node: &str,
    dry_run: bool,
) -> Result<(), ExecuteError> {
    let mut command = [BINARY, "etcd-remove", node].map(str::to_owned).to_vec();
    command.extend(dry_run.then(|| "--ask".to_owned()));
    let mut refused = ExecuteError::NoController(node.into());
    for other in cluster.assets.cluster.controllers() {
        match run(cluster, &other.name, &command).await {
            Ok(()) => return Ok(()),
            Err(error) => {
                let reason = chain(&error);
                tracing::info!("`{}` did not remove etcd's member on `{node}`: {reason}", other.name);
                refused = error;
            }
        }
    }
    Err(refused)
}

/// Puts this program where pods mount it. Running ones keep the former program.
async fn install_kayak(cluster: &ClusterHandle, node: &str) -> Result<(), ExecuteError> {
    let (own, path) = (Utf8Path::new("/proc/self/exe"), format!("{BINARY_DIR}/kayak"));
    let read = |source| ExecuteError::Read { path: own.into(), source };
    let mut program = tokio::fs::File::open(own).await.map_err(read)?;
    let script = format!("cat > {path}.new && chmod 755 {path}.new && mv {path}.new {path}");
    let command = ["sh".to_owned(), "-c".into(), script];
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let io = ExecIo::Streams { stdin: &mut program, stdout: &mut stdout, stderr: &mut stderr };
    let code = cluster.driver.exec(&cluster.node_id(node), &command, io).await?;
    succeeded(node, &command, &ExecOutput { code, stdout, stderr })
}

async fn run(cluster: &ClusterHandle, node: &str, command: &[String]) -> Result<(), ExecuteError> {
    succeeded(node, command, &cluster.driver.output(&cluster.node_id(node), command).await?)
}

fn succeeded(node: &str, command: &[String], output: &ExecOutput) -> Result<(), ExecuteError> {
    if output.code == 0 {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(ExecuteError::Command { node: node.into(), command: command.join(" "), stderr })
}

fn node_file(path: &str, content: &Content) -> NodeFile {
    let content = match content {
        Content::File(bytes) => FileContent::private(bytes.clone()),
        Content::Link(target) => FileContent::Link(Utf8PathBuf::from(target)),
    };
    NodeFile { path: Utf8PathBuf::from(path), content }
}
