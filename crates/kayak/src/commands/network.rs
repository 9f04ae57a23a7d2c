use std::process::ExitCode;

use kayak_core::policy::{Judged, Place, Target, Verdict};
use kayak_engine::api;
use kayak_engine::cluster::policies;
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::context::configuration::read;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};
use crate::session::running_cluster;

#[derive(clap::Subcommand)]
pub enum NetworkCommand {
    Check(CheckArgs),
}

/// Say whether NetworkPolicies allow a connection, and which policies decide
///
/// Reads the policies, and sends no packet. A name without a namespace is in `default`.
///
/// Exit codes: 0 if the connection is allowed, 1 if it is denied; for a Service, to any of its endpoints.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  kayak network check shop/web-0 shop/db:5432
  kayak network check shop/web-0 kube-system/kube-dns:53/udp
  kayak network check 192.168.1.7 shop/web-0:http")]
pub struct CheckArgs {
    /// A pod as `NAMESPACE/NAME`, or an address
    from: Place,

    /// A pod, a Service or an address; then a port's number or name, and `/udp` or `/sctp` unless it is TCP
    #[arg(value_name = "TO:PORT")]
    to: Target,
}

pub fn run(cx: &Context, NetworkCommand::Check(args): &NetworkCommand) -> Result<ExitCode, CommandError> {
    let directory = cx.admin_assets(&running_cluster(cx)?)?;
    let assets = asset_dir::read(&directory)?;
    let ignored = assets.cluster.ignored_policies_of(&assets.objects()?);
    let is_enforced = assets.cluster.enforces_policies() && ignored.is_none();
    let admin = read(&asset_dir::kubeconfig(&directory))?;
    let facts = block_on(async { Ok(policies::facts(&api::client(&admin).await?).await?) })?;
    let judged = facts.judge(&args.from, &args.to).map_err(|error| CommandError::usage(error.to_string()))?;
    let is_allowed = judged.iter().all(|it| it.allowed);
    match cx.output {
        Output::Json => output::json(&json!({
            "allowed": is_allowed, "enforcedByKayak": is_enforced, "connections": judged,
        }))?,
        Output::Text => output::all(&judged.iter().flat_map(lines).collect::<Vec<_>>()),
    }
    if let Some(reason) = ignored {
        output::note(&format!("nothing enforces these policies: {reason}"));
    } else if !is_enforced {
        output::note("kayak does not enforce these policies; the pod network that you installed may");
    }
    Ok(if is_allowed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn lines(judged: &Judged) -> [String; 3] {
    let Judged { from, to, address, port, protocol, .. } = judged;
    let at = if *to == address.to_string() { String::new() } else { format!(" at {address}") };
    let ingress = if judged.is_from_own_node {
        "allowed: a node always reaches its pods".into()
    } else {
        reason(&judged.ingress)
    };
    [
        format!(
            "{}: `{from}` to `{to}`{at}, port {port}/{protocol}",
            if judged.allowed { "allowed" } else { "denied" }
        ),
        format!("  egress   {}", reason(&judged.egress)),
        format!("  ingress  {ingress}"),
    ]
}

fn reason(verdict: &Verdict) -> String {
    let names = |policies: &[String]| format!("`{}`", policies.join("`, `"));
    if verdict.isolated_by.is_empty() {
        "allowed: no policy restricts it".into()
    } else if verdict.allows() {
        format!("allowed by {}", names(&verdict.allowed_by))
    } else {
        format!("denied: the pod is isolated by {}, and no rule matches", names(&verdict.isolated_by))
    }
}
