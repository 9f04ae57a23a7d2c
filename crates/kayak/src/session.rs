//! Changing a cluster: what all commands that do it have in common.

pub mod backup;
pub mod plan;
pub mod volumes;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Instant;

use camino::Utf8Path;
use kayak_core::cluster::Cluster;
use kayak_core::node::shutdown::StopMode;
use kayak_core::plan::Named;
use kayak_core::render::assets::CLUSTER_FILE;
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::event::Event;
use kayak_engine::health::{status, webhooks};
use kayak_engine::operations::OperationError;
use kayak_engine::reconcile::execute::Executor;
use kayak_engine::reconcile::{Decision, Options, ReconcileError, reconcile};
use kayak_engine::store::asset_dir;

use crate::args::RunArgs;
use crate::context::configuration::{Configuration, Rendering};
use crate::context::joined::JoinedController;
use crate::context::lock::Lock;
use crate::context::{Context, block_on, images, preflight};
use crate::error::CommandError;
use crate::output::{self, Output, Progress};

/// A cluster that no other kayak changes meanwhile.
pub struct Session<'a> {
    cx: &'a Context,
    args: &'a RunArgs,
    stop_mode: StopMode,
    _lock: Option<Lock>,
}

impl<'a> Session<'a> {
    /// Checks that the cluster can run on this machine, then locks it. A refused cluster leaves nothing, not even a lock.
    ///
    /// Begin before reading the keys: two runs that issue keys for one cluster would destroy each other's.
    pub fn begin(cx: &'a Context, cluster: &Cluster, args: &'a RunArgs) -> Result<Self, CommandError> {
        cx.choose(cluster.name(), Some(&cluster.config))?;
        cx.require_access()?;
        crate::context::disks::release_reserves(cx, cluster);
        let check = || preflight::check(cx, cluster, &args.ignore_preflight);
        match cx.machines() {
            None => check()?,
            Some(machines) => crate::context::machines::prepare(cx, &machines, cluster, || {
                block_on(async { Ok(machines.require_same_cluster().await?) })?;
                check()
            })?,
        }
        Ok(Self { cx, args, stop_mode: StopMode::Graceful, _lock: cx.lock(cluster.name())? })
    }

    pub fn with_stop_mode(self, stop_mode: StopMode) -> Self {
        Self { stop_mode, ..self }
    }

    /// Renders a configuration, and brings the cluster to it.
    pub fn apply(
        &self,
        configuration: &Configuration,
        mut named: Named,
        recorded: Option<&Decision>,
    ) -> Result<ExitCode, CommandError> {
        let (cx, config) = (self.cx, &configuration.config);
        let kept = asset_dir::read_cluster(&cx.dirs.assets(&config.name))?;
        let images = images(config.kubernetes.as_deref())?.used_by(config);
        if kept.is_none_or(|kept| !kept.images.has_tags_of(&images)) {
            // A cluster refers to its images by digest, which is only known of a built bundle.
            let progress = Progress::new(cx.output);
            cx.bundle_for(&progress, config)?;
            progress.finish();
        }
        let rendering = block_on(configuration.render_kept(cx, &mut named))?;
        self.bring_up(rendering, &named, recorded)
    }

    /// Reconciles the cluster, then prints a summary and what to try next.
    pub fn bring_up(
        &self,
        rendering: Rendering,
        named: &Named,
        recorded: Option<&Decision>,
    ) -> Result<ExitCode, CommandError> {
        let start = Instant::now();
        let name = rendering.assets.cluster.name().to_owned();
        let joined = rendering.assets.cluster.joined.is_some();
        if !block_on(self.reconcile(rendering, named, recorded))? {
            return Ok(ExitCode::SUCCESS);
        }
        if self.cx.output == Output::Text {
            if joined { joined_summary(&name, start) } else { summary(self.cx, &name, start)? }
        }
        // The cluster is up in spite of them, and must start at boot before its router does.
        for problem in block_on(async { Ok(status::network_problems(&self.cx.open(&name).await?).await?) })? {
            output::note(&format!("warning: {}", problem.what));
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Reconciles the cluster and prints the events. Returns whether all phases were executed.
    pub async fn reconcile(
        &self,
        Rendering { mut assets, issued }: Rendering,
        named: &Named,
        recorded: Option<&Decision>,
    ) -> Result<bool, CommandError> {
        let Self { cx, args, .. } = self;
        let progress = Progress::new(cx.output);
        let report = |event: Event| {
            if let (true, Event::PhaseStarted { phase }) = (args.step, &event) {
                progress.explain(*phase);
            }
            progress.event(&event);
            if let (true, Event::PhaseDone { .. }) = (args.step, &event) {
                progress.wait_for_key();
            }
        };
        let kubernetes = assets.cluster.config.kubernetes.clone();
        let add_ons = assets.cluster.config.add_ons();
        let options = Options {
            directory: &cx.dirs.assets(assets.cluster.name()),
            issued: &issued,
            named,
            until: args.until,
            timeout: args.timeout(),
            stop_mode: self.stop_mode,
            recorded,
            build_bundle: &|| cx.build_bundle(&progress, kubernetes.as_deref(), &add_ons).map(drop),
        };
        let driver = cx.driver();
        assets.follow_nameservers(&driver.facts().await?);
        let cluster = Box::pin(ClusterHandle::new(assets, driver)).await?;
        let work = Box::pin(reconcile(&cluster, &options, &report));
        let finished = match Box::pin(webhooks::suspended_during(&cluster, &report, work)).await {
            Err(error @ ReconcileError::Execute(_)) => {
                return Err(Box::pin(with_causes(&cluster, error.into())).await);
            }
            done => done?,
        };
        progress.finish();
        Ok(finished)
    }

    /// Reconciles a cluster with the assets that this machine keeps.
    pub async fn reconcile_kept(&self, cluster: &str, named: &Named) -> Result<bool, CommandError> {
        let assets = asset_dir::read(&self.cx.dirs.assets(cluster))?;
        self.reconcile(Rendering::kept(assets)?, named, None).await
    }
}

/// Runs an operation that makes its own plan, and prints the events. Nodes stop without waiting for their pods.
pub async fn execute<T>(
    cx: &Context,
    cluster: &ClusterHandle,
    args: &RunArgs,
    operation: impl AsyncFnOnce(&Executor<'_>) -> Result<T, OperationError>,
) -> Result<T, CommandError> {
    let (progress, directory) = (Progress::new(cx.output), &cx.dirs.assets(cluster.assets.cluster.name()));
    let report = &|event| progress.event(&event);
    let executor = Executor { cluster, directory, report, timeout: args.timeout(), stop_mode: StopMode::Now };
    let done = operation(&executor).await;
    progress.finish();
    Ok(done?)
}

/// Adds what `kayak status` knows of the cause, such as a webhook that rejects all requests.
async fn with_causes(cluster: &ClusterHandle, error: CommandError) -> CommandError {
    let Ok(report) = status::report(cluster).await else { return error };
    let problems = report.problems.iter().filter_map(|problem| Some((&problem.what, problem.fix.as_ref()?)));
    let checks =
        report.checks.iter().filter_map(|check| Some((check.reason.as_ref()?, check.fixes.first()?)));
    let causes: BTreeMap<_, _> = checks.chain(problems).map(|(what, fix)| (fix, what)).collect();
    causes.into_iter().fold(error, |error, (fix, what)| error.remedy(what, fix.clone()))
}

/// Brings a cluster to a configuration: what `up` does.
pub fn apply(
    cx: &Context,
    configuration: &Configuration,
    named: Named,
    recorded: Option<&Decision>,
    args: &RunArgs,
) -> Result<ExitCode, CommandError> {
    require_own(cx, &configuration.config.name)?;
    let cluster = block_on(configuration.resolve(cx))?;
    crate::session::backup::bucket::check(cx, configuration, &args.ignore_preflight)?;
    Session::begin(cx, &cluster, args)?.apply(configuration, named, recorded)
}

/// Brings a cluster up from rendered assets.
pub fn bring_up_kept(
    cx: &Context,
    assets: &Utf8Path,
    named: &Named,
    args: &RunArgs,
) -> Result<ExitCode, CommandError> {
    let session = Session::begin(cx, &asset_dir::read(assets)?.cluster, args)?;
    // Another kayak may have changed the assets before this one had the lock.
    session.bring_up(Rendering::kept(block_on(cx.assets(assets))?)?, named, None)
}

/// Asks before a destructive change, unless `yes` was given.
pub fn confirm(yes: bool, question: &str) -> Result<(), CommandError> {
    if yes || output::confirm(question) {
        return Ok(());
    }
    Err(CommandError::usage("nothing was changed").hint("in scripts, use `--yes`"))
}

/// Refuses a cluster of another machine that this one has joined: its configuration is there.
pub fn require_own(cx: &Context, name: &str) -> Result<(), CommandError> {
    let kept = cx.dirs.assets(name);
    if !kept.join(CLUSTER_FILE).exists() || asset_dir::read(&kept)?.cluster.joined.is_none() {
        return Ok(());
    }
    Err(CommandError::usage(format!("cluster `{name}` is another machine's, which this one has joined"))
        .hint("`kayak resume` starts this machine's node; change the cluster on its first machine")
        .hint("if that one is lost, run `kayak admin take-over` on a controller; nothing was changed"))
}

/// Refuses a cluster whose keys this machine does not have.
pub fn require_keys(cx: &Context, name: &str) -> Result<(), CommandError> {
    if JoinedController::find(cx, name)?.is_some() { Ok(()) } else { require_own(cx, name) }
}

/// Returns the name of the chosen cluster, which must run, and whose keys this machine must have.
pub fn running_cluster(cx: &Context) -> Result<String, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    require_keys(cx, &name)?;
    cx.require_running(&name)?;
    Ok(name)
}

fn joined_summary(name: &str, start: Instant) {
    let seconds = start.elapsed().as_secs_f64();
    output::note(&format!("this machine's node of cluster `{name}` is up and ready ({seconds:.1} s)"));
    output::hint(
        "`kayak stop`, `resume`, `enable` and `down` are about this node; the configuration is on the first machine",
    );
}

fn summary(cx: &Context, name: &str, start: Instant) -> Result<(), CommandError> {
    // The cluster gets its own kubectl while the cache still has the bundle.
    cx.kubectl(name)?;
    let status = block_on(async { Ok(status::report(&cx.open(name).await?).await?) })?;
    output::note("");
    output::all(&output::status::after_up(&status));
    let kayak = std::env::args().next().unwrap_or_else(|| "kayak".into());
    output::note(&format!("\ncluster `{name}` is up ({:.1} s). Try:", start.elapsed().as_secs_f64()));
    for (command, purpose) in [
        ("kubectl get pods -A", "what runs"),
        ("kubeconfig", "use your own kubectl and Helm"),
        ("image load app.tar", "run an image without a registry"),
        ("dashboard", "see the cluster in a browser"),
        ("status", "check its health"),
    ] {
        output::note(&format!("  {kayak} {command:<21} # {purpose}"));
    }
    Ok(())
}
