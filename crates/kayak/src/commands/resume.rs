use std::net::IpAddr;
use std::process::ExitCode;

use kayak_core::base::names::CONTROLLERS_CONFIG_MAP;
use kayak_core::base::paths::{ACTING_FILE, KUBELET_PKI};
use kayak_core::base::ports::API_PORT;
use kayak_core::cluster::Cluster;
use kayak_core::join::node_name;
use kayak_core::plan::Named;
use kayak_core::render::assets::{Assets, Content};
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::driver::NodeId;
use kayak_engine::operations::join::ca_hash;
use kayak_engine::operations::resume;
use kayak_engine::store::keystore;
use time::OffsetDateTime;

use crate::args::RunArgs;
use crate::context::configuration::{Configuration, Rendering};
use crate::context::joined::JoinedController;
use crate::context::{Context, block_on, images};
use crate::error::CommandError;
use crate::session::{Session, apply, bring_up_kept, execute};

/// Start a stopped cluster again, as it was last brought up; a running one is left alone
///
/// Certificates that have expired meanwhile are issued again. If the machine has another address, the cluster moves there.
#[derive(clap::Args)]
pub struct ResumeArgs {
    /// On a controller that joined: the new address of another controller, if all machines have new ones; repeatable
    #[arg(long = "peer", value_name = "NODE=ADDRESS", value_parser = peer)]
    peers: Vec<(String, IpAddr)>,

    #[command(flatten)]
    run: RunArgs,
}

fn peer(text: &str) -> Result<(String, IpAddr), String> {
    let (node, address) = text.split_once('=').ok_or("a peer is `NODE=ADDRESS`")?;
    let address = address.parse().map_err(|_| format!("`{address}` is no IP address"))?;
    Ok((node_name(node).map_err(|error| error.to_string())?, address))
}

pub fn run(cx: &Context, args: &ResumeArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let directory = cx.dirs.assets(&cx.cluster_name()?);
    let assets = block_on(cx.assets(&directory))?;
    let kept = &assets.cluster;
    if let Err(error) = cx.require_all_machines()
        && start_reachable(cx, &assets, &args.run)?
    {
        return Err(error.hint("the nodes of the other machines were started"));
    }
    let facts = block_on(async { Ok(cx.driver().facts().await?) })?;
    // An interface without an address, such as that of a VPN, may get it later.
    let has_moved = kept.at_current_addresses(&facts).is_ok_and(|now| now.nodes != kept.nodes);
    match JoinedController::find(cx, kept.name())? {
        Some(controller) if has_moved || !args.peers.is_empty() => {
            let (driver, moved) = (cx.driver(), kept.at_current_addresses(&facts)?);
            let cluster = block_on(async {
                Ok(resume::as_known_to(&*driver, &controller.id, &moved, &args.peers).await?)
            })?;
            return move_controller(cx, &controller, &assets, &cluster, &args.run).map_err(|error| {
                error.hint("if the other controllers have new addresses too, name one: `kayak resume --peer NODE=ADDRESS`")
            });
        }
        None if !args.peers.is_empty() => {
            return Err(CommandError::usage("`--peer` is only for controllers that joined")
                .hint("nothing was changed"));
        }
        Some(_) | None => {}
    }
    if kept.joined.is_some() {
        require_accepted(cx, &assets, has_moved)?;
        let [join, token] = join_again(&assets);
        return bring_up_kept(cx, &directory, &Named::keeping_programs(), &args.run).map_err(|error| {
            error.hint(format!("if the cluster's first machine has another address, {join}")).hint(token)
        });
    }
    if has_moved {
        let (config, source) = (kept.config.clone(), kept.source.clone());
        let configuration = Configuration { config, source, given: false, is_from_file: false };
        // The agent of a node that had joined has written its address there, which would count as an edit.
        let revert =
            kept.config.join.then(|| format!("configmap/{CONTROLLERS_CONFIG_MAP}")).into_iter().collect();
        return apply(cx, &configuration, Named { revert, ..Named::default() }, None, &args.run);
    }
    bring_up_kept(cx, &directory, &Named::keeping_programs(), &args.run).map_err(|error| {
        if has_images_of_this_kayak(kept) {
            return error;
        }
        error.hint("the cluster has the images of another version of kayak: `kayak up` starts it with those of this version")
    })
}

fn has_images_of_this_kayak(cluster: &Cluster) -> bool {
    let own = images(cluster.config.kubernetes.as_deref());
    own.is_ok_and(|own| cluster.images.has_tags_of(&own.used_by(&cluster.config)))
}

/// Restarts a controller that joined with other addresses. Its agent then gives them to the cluster.
fn move_controller(
    cx: &Context,
    controller: &JoinedController,
    kept: &Assets,
    cluster: &Cluster,
    args: &RunArgs,
) -> Result<ExitCode, CommandError> {
    let session = Session::begin(cx, cluster, args)?;
    let assets = controller.render_moved(cx, kept, cluster)?;
    let keys = controller.keys_for(&assets.cluster)?;
    block_on(async {
        let moved = ClusterHandle::new(assets.clone(), cx.driver()).await?;
        execute(cx, &moved, args, async |it| resume::move_member(it, &keys).await).await
    })?;
    session.bring_up(Rendering::kept(assets)?, &Named::keeping_programs(), None)
}

/// No plan of `up` can be made without all machines. Returns whether any node was stopped.
fn start_reachable(cx: &Context, assets: &Assets, args: &RunArgs) -> Result<bool, CommandError> {
    let _lock = cx.lock(assets.cluster.name())?;
    block_on(async {
        execute(cx, &ClusterHandle::new(assets.clone(), cx.driver()).await?, args, resume::start_reachable)
            .await
    })
}

/// Refuses to start a node that the cluster which it joined would not accept any more.
fn require_accepted(cx: &Context, assets: &Assets, has_moved: bool) -> Result<(), CommandError> {
    let Some(node) = assets.cluster.nodes.first() else { return Ok(()) };
    let id = NodeId::new(assets.cluster.name(), &node.name);
    let has_expired = block_on(async {
        let driver = cx.driver();
        let certificate = format!("{KUBELET_PKI}/kubelet-client-current.pem");
        let certificate = driver.get(&id, certificate.as_str().into()).await?;
        // A controller renews its certificates itself.
        let is_controller = driver.get(&id, ACTING_FILE.into()).await?.is_some();
        let is_expired =
            |pem: Vec<u8>| keystore::is_expired(&String::from_utf8_lossy(&pem), OffsetDateTime::now_utc());
        Ok(!is_controller && certificate.is_some_and(is_expired))
    })?;
    let reason = match (has_moved, has_expired) {
        (true, _) => "this machine has another address than when it joined",
        (false, true) => "its certificate has expired",
        (false, false) => return Ok(()),
    };
    let [join, token] = join_again(assets);
    Err(CommandError::failed(format!("the cluster would not accept the node `{}`: {reason}", node.name))
        .hint(join)
        .hint(format!("{token}; nothing was changed")))
}

/// Returns the command with which a machine that joined does so again, and the one for its token.
fn join_again(assets: &Assets) -> [String; 2] {
    let joined = assets.cluster.joined.as_ref();
    let address = joined.and_then(|joined| joined.controllers.first());
    let address = address.map(|node| node.at(API_PORT).to_string()).unwrap_or_default();
    let ca = match assets.files.get("tls/ca.crt") {
        Some(Content::File(ca)) => ca_hash(&String::from_utf8_lossy(ca)),
        Some(Content::Link(_)) | None => None,
    };
    let ca = ca.map(|hash| hash.to_string()).unwrap_or_default();
    let flag = if joined.is_some_and(|joined| joined.may_control) { " --controller" } else { "" };
    let join =
        format!("kayak --cluster {} join {address} --ca-hash {ca} --token TOKEN", assets.cluster.name());
    let token = format!("`kayak token create{flag}` on a controller creates the token");
    [
        format!("join again, the node keeps its data: `{join}`"),
        format!("{token}, and prints the cluster's present address"),
    ]
}
