mod repair;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::ports::ETCD_PEER_PORT;
use kayak_core::plan::{ContainerState, DataSeen, EtcdData, Named, NotLost, Recover, survivor};
use kayak_core::render::assets::{Assets, CLUSTER_FILE, Content};
use kayak_engine::cluster::{ClusterHandle, members};
use kayak_engine::driver::NodeId;
use kayak_engine::reconcile::{decide, remote};
use kayak_engine::store::asset_dir;
use tokio::net::TcpStream;
use tokio::time::timeout;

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

/// The database in a member's data directory. etcd writes it in transactions, so a copy after a crash works too.
const DATABASE: &str = "member/snap/db";

impl RecoverArgs {
    /// Whether no option says what to do.
    fn diagnoses(&self) -> bool {
        let rebuilds = self.rebuild || self.temporary || self.run.step || self.run.until.is_some();
        let names = self.lost.is_empty() && self.revert.is_empty();
        !rebuilds && names && self.etcd_data.is_none() && self.assets.is_none()
    }

    /// Returns the data that etcd continues with, unless a majority of its members has it.
    /// `former` are the nodes of lost machines that have left the configuration.
    async fn etcd_data(
        &self,
        cluster: &ClusterHandle,
        former: &[String],
    ) -> Result<Option<EtcdData>, CommandError> {
        let mut controllers = kayak_engine::cluster::recover::controllers(cluster).await?;
        let lost = former.iter().filter(|node| self.lost.contains(node));
        controllers.extend(lost.map(|node| DataSeen {
            node: node.clone(),
            is_remote: false,
            has_data: true,
        }));
        if let Some(path) = &self.etcd_data {
            let file = if path.is_dir() { path.join(DATABASE) } else { path.clone() };
            if !file.is_file() {
                return Err(CommandError::usage(format!("`{file}` is no file")).hint(
                    "name a snapshot, or a data directory that holds `member/snap/db`; nothing was changed",
                ));
            }
            let remote = controllers.into_iter().filter(|it| it.is_remote).map(|it| it.node);
            let remote: Vec<_> = remote.collect();
            if !remote.is_empty() {
                return Err(NotLost::OthersHaveData(remote).into());
            }
            return Ok(Some(EtcdData::File(file)));
        }
        if self.lost.is_empty() {
            return Ok(None);
        }
        let survivor = survivor(&controllers, &self.lost)?;
        if cluster.assets.cluster.config.join {
            require_silent(cluster, &self.lost).await?;
        }
        Ok(Some(EtcdData::Member(survivor)))
    }
}

/// Refuses to give up controllers of other machines whose etcd runs: there would be two clusters. The plan's rules cannot see
/// that while this machine's nodes are stopped.
async fn require_silent(cluster: &ClusterHandle, lost: &[String]) -> Result<(), CommandError> {
    let joined = members::joined(cluster).await?;
    for (node, address) in joined.into_iter().filter(|(node, _)| lost.contains(node)) {
        let connected = timeout(Duration::from_secs(2), TcpStream::connect((address, ETCD_PEER_PORT))).await;
        if matches!(connected, Ok(Ok(_))) {
            return Err(CommandError::usage(format!("`{node}` is not lost: its etcd answers at {address}"))
                .hint("start this machine's node with `kayak resume`, or run `kayak stop` on that machine; nothing was changed"));
        }
    }
    Ok(())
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
    let former = cx.machines().map(|machines| machines.give_up(Some(&args.lost))).unwrap_or_default();
    let named = block_on(async {
        require_same_cluster(cx, &assets, &dir, &kept).await?;
        let cluster = ClusterHandle::new(assets, cx.driver()).await?;
        let etcd = args.etcd_data(&cluster, &former).await?;
        let is_remote = |node: &&String| cluster.assets.cluster.nodes.iter().all(|own| own.name != **node);
        let joined = args.lost.iter().filter(is_remote).filter(|node| !former.contains(node));
        let former_nodes = former.iter().chain(joined).cloned().collect();
        let recover = Recover { stays: args.temporary, etcd, former_nodes, ..Recover::default() };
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
        block_on(forget_remote(cx, &name, &args.lost, &former))?;
        if args.etcd_data.is_some() && args.run.until.is_none() {
            block_on(async { crate::session::volumes::create_missing(&cx.open(&name).await?).await })?;
        }
        return Ok(code);
    }
    if block_on(session.reconcile(rendering, &named, None))? && cx.output == Output::Text {
        output::note("the temporary control plane runs, and stays, also when its node is restarted");
        output::hint("`kayak up` pivots again, and removes it");
    }
    Ok(ExitCode::SUCCESS)
}

/// Removes lost controllers of other machines from the cluster. Those of this machine were created again.
async fn forget_remote(
    cx: &Context,
    name: &str,
    lost: &[String],
    former: &[String],
) -> Result<(), CommandError> {
    let cluster = cx.open(name).await?;
    for node in former {
        cluster.driver.remove(&cluster.node_id(node)).await?;
    }
    let is_own = |node: &String| {
        former.contains(node) || cluster.assets.cluster.nodes.iter().any(|own| own.name == *node)
    };
    for node in lost.iter().filter(|node| !is_own(node)) {
        remote::remove_lost(&cluster, node).await?;
        output::note(&format!(
            "node `{node}` is removed; `kayak down` on its machine removes the rest, if it ever returns"
        ));
    }
    Ok(())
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

/// Refuses the assets of another cluster: with other keys, the data of this one could not be decrypted.
async fn require_same_cluster(
    cx: &Context,
    assets: &Assets,
    dir: &Utf8Path,
    kept: &Utf8Path,
) -> Result<(), CommandError> {
    let refused = |difference: &str| {
        CommandError::usage(format!("the assets in `{dir}` are of another cluster: {difference}")).hint(
            "name a copy of the cluster's own assets, or a rendering with its `tls` directory; nothing was changed",
        )
    };
    if dir == kept {
        return Ok(());
    }
    if kept.join(CLUSTER_FILE).exists() {
        let (ours, theirs) = (asset_dir::read_keys(kept)?, asset_dir::read_keys(dir)?);
        if let Some(root) = ours.differing_root(&theirs) {
            return Err(refused(&format!("`{root}` differs from the one in `{kept}/tls`")));
        }
    }
    let driver = cx.driver();
    for node in &assets.cluster.nodes {
        let id = NodeId::new(assets.cluster.name(), &node.name);
        if driver.state(&id).await? == ContainerState::Absent {
            continue;
        }
        for (path, content) in assets.node_files(&node.name) {
            let Content::File(desired) = content else { continue };
            let found = if path.ends_with("/ca.crt") { driver.get(&id, path.as_ref()).await? } else { None };
            if found.is_some_and(|found| found != *desired) {
                return Err(refused(&format!("`{path}` of node `{}` differs", node.name)));
            }
        }
    }
    Ok(())
}
