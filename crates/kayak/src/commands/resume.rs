use std::process::ExitCode;

use futures::future::try_join_all;
use kayak_core::assets::{Assets, Content};
use kayak_core::paths::{ACTING_FILE, KUBELET_PKI};
use kayak_core::plan::{ContainerState, Named};
use kayak_core::ports::API_PORT;
use kayak_engine::driver::{NodeId, reachable_nodes};
use kayak_engine::join::tokens::ca_hash;
use kayak_engine::keystore;
use time::OffsetDateTime;

use crate::args::RunArgs;
use crate::configuration::Configuration;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::session::{apply, bring_up_kept};

/// Start a stopped cluster again, as it was last brought up; a running one is left alone
///
/// Certificates that have expired meanwhile are issued again. If the machine has another address, the cluster moves there.
#[derive(clap::Args)]
pub struct ResumeArgs {
    #[command(flatten)]
    run: RunArgs,
}

pub fn run(cx: &Context, args: &ResumeArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let directory = cx.dirs.assets(&cx.cluster_name()?);
    let assets = block_on(cx.assets(&directory))?;
    let kept = &assets.cluster;
    if let Err(error) = cx.require_all_machines()
        && start_reachable(cx, kept.name())?
    {
        return Err(error.hint("the nodes of the other machines were started"));
    }
    let facts = block_on(async { Ok(cx.driver().facts().await?) })?;
    // An interface without an address, such as that of a VPN, may get it later.
    let has_moved = kept.at_current_addresses(&facts).is_ok_and(|now| now.nodes != kept.nodes);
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
        return apply(cx, &configuration, Named::default(), None, &args.run);
    }
    bring_up_kept(cx, &directory, &Named::keeping_programs(), &args.run)
}

/// Starts nodes from their disks, as their machines do at boot: no plan can be made without all machines. Returns whether any
/// was stopped.
fn start_reachable(cx: &Context, cluster: &str) -> Result<bool, CommandError> {
    let (_lock, driver) = (cx.lock(cluster)?, cx.driver());
    block_on(async {
        let mut nodes = reachable_nodes(driver.as_ref(), cluster).await?;
        nodes.retain(|(_, state)| *state == ContainerState::Stopped);
        try_join_all(nodes.iter().map(|(node, _)| driver.start(node))).await?;
        Ok(!nodes.is_empty())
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
    let token = format!("`kayak token create{flag}` on the cluster's first machine creates the token");
    [
        format!("join again, the node keeps its data: `{join}`"),
        format!("{token}, and prints the cluster's present address"),
    ]
}
