//! The context of a command: directories, the chosen cluster, bundle and driver.

pub mod configuration;
pub mod disks;
pub mod etcd;
pub mod joined;
pub mod kubectl;
pub mod lock;
pub mod machines;
pub mod passphrase;
pub mod preflight;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Mutex;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_bundle::{Bundle, Catalog, Options};
use kayak_core::cluster::Images;
use kayak_core::config::Config;
use kayak_core::plan::{ContainerState, Observed};
use kayak_core::render::assets::{Assets, KUBECONFIG};
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::driver::local::{Local, Paths};
use kayak_engine::driver::{Cause, reachable_nodes};
use kayak_engine::host::dirs::{Dirs, RUN};
use kayak_engine::operations::join::follow_node;
use kayak_engine::reconcile::observe::observe;
use kayak_engine::store::{asset_dir, keystore};
use time::OffsetDateTime;

use crate::bundle::{RELEASED, obtain};
use crate::context::joined::JoinedController;
use crate::context::lock::Lock;
use crate::context::machines::Chosen;
use crate::error::CommandError;
use crate::output::{Output, Progress};

pub struct Context {
    pub output: Output,
    pub dirs: Dirs,
    /// The cluster that `--cluster` names.
    pub cluster: Option<String>,
    pub chosen: Mutex<Option<Chosen>>,
}

#[derive(Debug, thiserror::Error)]
#[error("the bundle's description names no image `{0}`")]
struct NoImage(&'static str);

impl Context {
    pub fn new(output: Output, cluster: Option<String>) -> Self {
        Self { output, dirs: Dirs::from_env(), cluster, chosen: Mutex::default() }
    }

    /// The value of `--output`, for a kayak inside a node.
    pub fn output_name(&self) -> &'static str {
        match self.output {
            Output::Text => "text",
            Output::Json => "json",
        }
    }

    /// Returns the cluster that `--cluster` names, or the only one.
    pub fn cluster_name(&self) -> Result<String, CommandError> {
        let hint = "bring one up with `kayak up`";
        match (&self.cluster, self.dirs.clusters().as_slice()) {
            (Some(name), all) if all.contains(name) => Ok(name.clone()),
            (Some(name), _) => Err(CommandError::usage(format!("there is no cluster `{name}`")).hint(hint)),
            (None, [only]) => Ok(only.clone()),
            (None, []) => Err(CommandError::usage("there is no cluster on this machine").hint(hint)),
            (None, all) => Err(CommandError::usage(format!("which cluster? There are {}", all.join(", ")))
                .hint("name it with `--cluster NAME`")),
        }
    }

    /// As [`Self::cluster_name`], but with a default, and without looking for a named cluster: a killed `up` may have left
    /// remains without a directory.
    pub fn cluster_name_or(&self, default: &str) -> Result<String, CommandError> {
        match (&self.cluster, self.dirs.clusters().is_empty()) {
            (Some(name), _) => Ok(name.clone()),
            (None, true) => Ok(default.to_owned()),
            (None, false) => self.cluster_name(),
        }
    }

    /// Reads the assets in a directory. On a machine that joined, the node renews some of them.
    pub async fn assets(&self, directory: &Utf8Path) -> Result<Assets, CommandError> {
        let mut assets = asset_dir::read(directory)?;
        follow_node(&mut assets, self.driver().as_ref()).await?;
        Ok(assets)
    }

    /// Renews the certificates of kayak and of the administrator. Nodes renew theirs, but no command that does it may have run
    /// for months.
    fn renew_clients(&self, cluster: &str) -> Result<(), CommandError> {
        let (directory, now) = (self.dirs.assets(cluster), OffsetDateTime::now_utc());
        // A machine that joined has no such certificate.
        let is_due = std::fs::read_to_string(directory.join("tls/admin.crt"))
            .is_ok_and(|certificate| keystore::is_due(&certificate, now));
        // Another kayak that changes the cluster renews them, too.
        let Some(_lock) = is_due.then(|| self.lock(cluster).ok()).flatten() else { return Ok(()) };
        let mut assets = asset_dir::read(&directory)?;
        keystore::renew(&mut assets, &BTreeSet::new(), now)?;
        Ok(asset_dir::write(&directory, &assets)?)
    }

    /// Returns the directory of the assets with the most rights. On a machine that joined, those are an administrator's only
    /// while its node is a controller.
    pub fn admin_assets(&self, cluster: &str) -> Result<Utf8PathBuf, CommandError> {
        self.renew_clients(cluster)?;
        match JoinedController::find(self, cluster)? {
            Some(controller) => controller.render_admin_assets(self),
            None => Ok(self.dirs.assets(cluster)),
        }
    }

    /// Returns the path of the administrator's kubeconfig.
    pub fn kubeconfig(&self, cluster: &str) -> Result<Utf8PathBuf, CommandError> {
        Ok(self.admin_assets(cluster)?.join(KUBECONFIG))
    }

    /// Opens a cluster with [`Self::admin_assets`].
    pub async fn open_as_admin(&self, name: &str) -> Result<ClusterHandle, CommandError> {
        self.choose(name, None)?;
        let assets = self.assets(&self.admin_assets(name)?).await?;
        Ok(ClusterHandle::new(assets, self.driver()).await?)
    }

    /// Opens a cluster with the assets that this machine keeps.
    pub async fn open(&self, name: &str) -> Result<ClusterHandle, CommandError> {
        self.choose(name, None)?;
        self.renew_clients(name)?;
        let assets = self.assets(&self.dirs.assets(name)).await?;
        Ok(ClusterHandle::new(assets, self.driver()).await?)
    }

    pub async fn observe(&self, cluster: &ClusterHandle) -> Result<Observed, CommandError> {
        let directory = self.dirs.assets(cluster.assets.cluster.name());
        Ok(observe(cluster, &directory, &BTreeMap::new()).await?)
    }

    /// Refuses a cluster without a running node: requests to the API would leave the machine by its default route.
    pub fn require_running(&self, cluster: &str) -> Result<(), CommandError> {
        let driver = self.driver();
        let nodes = block_on(async { Ok(reachable_nodes(driver.as_ref(), cluster).await?) })?;
        if nodes.iter().any(|(_, state)| *state == ContainerState::Running) {
            return Ok(());
        }
        self.require_all_machines()?;
        Err(CommandError::failed(format!("cluster `{cluster}` does not run"))
            .hint("start it with `kayak resume`"))
    }

    /// Opens the bundle, and pulls or builds it first if it lacks an image of this kayak.
    /// `kubernetes` is a minor version, if not the default one.
    pub fn bundle(&self, progress: &Progress, kubernetes: Option<&str>) -> Result<Bundle, CommandError> {
        self.build_bundle(progress, kubernetes, &[]).map_err(CommandError::from_cause)
    }

    /// As [`Self::bundle`], with the add-ons of a cluster.
    pub fn bundle_for(&self, progress: &Progress, config: &Config) -> Result<Bundle, CommandError> {
        self.build_bundle(progress, config.kubernetes.as_deref(), &config.add_ons())
            .map_err(CommandError::from_cause)
    }

    pub fn build_bundle(
        &self,
        progress: &Progress,
        kubernetes: Option<&str>,
        add_ons: &[&str],
    ) -> Result<Bundle, Cause> {
        let options = Options {
            kubernetes: kubernetes.map(str::to_owned),
            add_ons: add_ons.iter().map(ToString::to_string).collect(),
            ..Options::in_cache(&self.dirs.cache)
        };
        let catalog =
            Catalog::with_kubernetes(kubernetes)?.with_add_ons(|it| options.add_ons.contains(&it.name));
        obtain(RELEASED, &options, &catalog.references(), progress)
    }

    /// Returns the driver of this machine. Its nodes run the program of this process.
    pub fn local_driver(&self) -> Local {
        // The file may be deleted or replaced meanwhile.
        let own = format!("/proc/{}/exe", std::process::id()).into();
        let Dirs { cache, state } = self.dirs.clone();
        Local::new(Paths { state, run: RUN.into(), cache }, own)
    }

    /// Returns a cluster's own kubectl: it has the cluster's version, and does not depend on the cache.
    pub fn kubectl(&self, cluster: &str) -> Result<Utf8PathBuf, CommandError> {
        self.program(cluster, "kubectl", |images| images.node)
    }

    /// Returns a cluster's copy of a program in one of its images.
    pub fn program(
        &self,
        cluster: &str,
        name: &str,
        image: fn(Images) -> String,
    ) -> Result<Utf8PathBuf, CommandError> {
        let path = self.dirs.cluster(cluster).join("bin").join(name);
        if !path.exists() {
            let kept = asset_dir::read_cluster(&self.dirs.assets(cluster))?;
            let minor = kept.and_then(|cluster| cluster.config.kubernetes);
            let bundle = self.bundle(&Progress::new(self.output), minor.as_deref())?;
            bundle.extract_file(
                &image(images(minor.as_deref())?),
                &Utf8Path::new("/usr/local/bin").join(name),
                &path,
            )?;
        }
        Ok(path)
    }

    /// Adds digests to image tags: the bundle's, else those in `kept`, the images that the cluster refers to so far.
    pub fn images_by_digest(&self, tags: Images, kept: Option<&Images>) -> Images {
        let bundle = Bundle::open(&Options::in_cache(&self.dirs.cache).bundle);
        let bundle = bundle.inspect_err(|error| tracing::info!("images have no digests: {error}")).ok();
        tags.with_digests(kept, |tag| Some(bundle.as_ref()?.image(tag)?.digest().to_string()))
    }

    /// Locks a cluster against changes by other processes. The locks on `machines` last until this process ends.
    pub fn lock(&self, cluster: &str) -> Result<Option<Lock>, CommandError> {
        match self.machines() {
            Some(machines) => Ok(machines.lock().map(|()| None)?),
            None => Lock::of(&self.dirs, cluster).map(Some),
        }
    }
}

/// Waits for work whose errors `?` turns into a [`CommandError`].
pub fn block_on<T>(work: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    kayak_system::runtime::block_on(work)
}

/// Returns the images of this version of kayak by tag, whether or not the bundle is built. `minor` is the version of
/// Kubernetes, if not the default one.
pub fn images(minor: Option<&str>) -> Result<Images, CommandError> {
    let catalog = Catalog::with_kubernetes(minor)?;
    let image = |name| catalog.reference(name, None).ok_or(NoImage(name));
    let kubernetes = image("kubernetes")?;
    let version = kubernetes.rsplit(':').next().unwrap_or_default();
    Ok(Images::of(version, image)?)
}
