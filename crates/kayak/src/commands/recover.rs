mod repair;

use std::collections::BTreeMap;
use std::process::ExitCode;

use camino::Utf8PathBuf;
use kayak_core::plan::{EtcdData, Named, Recover};
use kayak_core::render::assets::CLUSTER_FILE;
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::operations::{OperationError, recover};
use kayak_engine::reconcile::decide;
use kayak_engine::store::asset_dir;

use crate::args::RunArgs;
use crate::context::configuration::Rendering;
use crate::context::joined::JoinedController;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};
use crate::session::plan::print;
use crate::session::{Session, confirm, require_own};

/// Find out what is wrong with the cluster, and repair it
///
/// Without options, it lists what `kayak status` finds and the commands that fix it, asks, and runs them until the cluster
/// is healthy. Objects of yours that have to be deleted are saved first.
///
/// With options, it rebuilds the control plane from any state: a temporary one, which needs no objects of the API, applies
/// every object that is missing, and hands over as in `up`. Your objects, and your edits of kayak's, stay as they are.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  kayak recover
  kayak recover --temporary        # for repairs by hand; `kayak up` ends it
  kayak recover --lost controller-1,controller-2          # they never come back, and etcd has no majority
  kayak recover --etcd-data snapshot.db                   # back to a snapshot of etcd; for backups, see `kayak restore`
  kayak recover --assets DIR       # this machine has lost its copy of the assets")]
pub struct RecoverArgs {
    /// Rebuild the control plane without a diagnosis
    #[arg(long)]
    rebuild: bool,

    /// Start the temporary control plane beside the cluster's own, and leave it there
    #[arg(long)]
    temporary: bool,

    /// These controllers are lost for ever: etcd continues with the data of the remaining one, and others join again. A
    /// machine that joined takes the cluster over
    #[arg(long, value_delimiter = ',', value_name = "NODE", conflicts_with_all = ["temporary", "etcd_data"])]
    lost: Vec<String>,

    /// Restore etcd from a snapshot or a member's data directory; the nodes' own data is moved away
    #[arg(long, value_name = "PATH", conflicts_with = "temporary")]
    etcd_data: Option<Utf8PathBuf>,

    /// The cluster as `kayak render` wrote it, instead of the assets that this machine keeps
    #[arg(long, value_name = "DIR")]
    assets: Option<Utf8PathBuf>,

    /// Undo an edit: `deployment/coredns`; `plan` lists all edits
    #[arg(long, value_name = "NAME", conflicts_with = "temporary")]
    revert: Vec<String>,

    /// Only suspend admission webhooks that block the control plane: `validatingwebhookconfiguration/NAME`
    #[arg(long, value_name = "CONFIGURATION", conflicts_with_all = ["rebuild", "temporary", "lost", "etcd_data", "assets", "revert"])]
    suspend: Option<String>,

    /// Do not ask
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    run: RunArgs,
}

impl RecoverArgs {
    /// Whether no option says what to do.
    fn diagnoses(&self) -> bool {
        let rebuilds = self.rebuild || self.temporary || self.run.step || self.run.until.is_some();
        let names = self.lost.is_empty() && self.revert.is_empty();
        !rebuilds && names && self.etcd_data.is_none() && self.assets.is_none()
    }

    async fn recovery(&self, cx: &Context, cluster: &ClusterHandle) -> Result<Recover, OperationError> {
        if let Some(path) = &self.etcd_data {
            return recover::from_file(cluster, path).await;
        }
        if self.lost.is_empty() {
            return Ok(Recover { stays: self.temporary, ..Recover::default() });
        }
        let given_up = cx.machines().map(|machines| machines.give_up(Some(&self.lost))).unwrap_or_default();
        recover::without(cluster, &self.lost, given_up).await
    }
}

pub fn run(cx: &Context, args: &RecoverArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let takes_over = args.assets.is_none() && !args.lost.is_empty();
    let successor = if takes_over { JoinedController::find(cx, &cx.cluster_name()?)? } else { None };
    let dir = match (&args.assets, &successor) {
        (Some(dir), _) => dir.clone(),
        (None, Some(controller)) => controller.assets_for_takeover(cx)?.0,
        (None, None) => cx.dirs.assets(&cx.cluster_name()?),
    };
    if args.assets.is_none() && !dir.join(CLUSTER_FILE).exists() {
        return Err(CommandError::usage(format!("this machine keeps no assets of the cluster in `{dir}`"))
            .hint("name a copy of them: `--assets DIR`; nothing was changed"));
    }
    let assets = asset_dir::read(&dir)?;
    let name = assets.cluster.name().to_owned();
    if successor.is_none() {
        require_own(cx, &name)?;
    }
    if let Some(configuration) = &args.suspend {
        return repair::suspend(cx, &name, configuration);
    }
    if args.diagnoses() {
        return repair::run(cx, &name, args.yes, &args.run);
    }
    let session = Session::begin(cx, &assets.cluster, &args.run)?;
    let kept = cx.dirs.assets(&name);
    let named = block_on(async {
        let cluster = ClusterHandle::new(assets, cx.driver()).await?;
        recover::require_same_cluster(&cluster, &dir, &kept).await?;
        let recover = args.recovery(cx, &cluster).await?;
        let revert = args.revert.iter().cloned().collect();
        let named = Named { revert, recover: Some(recover), ..Named::keeping_programs() };
        if !args.yes {
            let decision = decide(&cluster, &kept, &BTreeMap::new(), &named).await?;
            print(cx, &cluster, &decision, false).await?;
        }
        Ok(named)
    })?;
    confirm(args.yes, &question(&name, &named))?;
    // Another kayak may have changed the assets before this one had the lock.
    let rendering = Rendering::kept(asset_dir::read(&dir)?)?;
    if !args.temporary {
        let code = session.bring_up(rendering, &named, None)?;
        for recover in named.recover.iter().filter(|_| args.run.until.is_none()) {
            for node in recover.former_nodes.iter().filter(|node| !recover.given_up.contains(node)) {
                output::note(&format!(
                    "node `{node}` is removed; `kayak down` on its machine removes the rest, if it ever returns"
                ));
            }
        }
        return Ok(code);
    }
    if block_on(session.reconcile(rendering, &named, None))? && cx.output == Output::Text {
        output::note("the temporary control plane runs, and stays, also when its node is restarted");
        output::hint("`kayak up` pivots again, and removes it");
    }
    Ok(ExitCode::SUCCESS)
}

fn question(cluster: &str, named: &Named) -> String {
    let data = named.recover.as_ref().and_then(|recover| recover.etcd.as_ref());
    let loss = match data {
        None => String::new(),
        Some(EtcdData::Member(node)) => format!(" Writes that etcd on `{node}` has not received are lost."),
        Some(EtcdData::File(file)) => format!(
            " Writes after `{file}` was made are lost; the current data stay in `/var/lib/etcd/before` of each controller."
        ),
    };
    format!("Recover cluster `{cluster}` so?{loss}")
}
