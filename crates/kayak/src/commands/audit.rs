mod cis;

use std::process::ExitCode;

use kayak_core::health::audit::{Finding, Verdict};
use kayak_engine::health::audit::{Audit, look};
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output, status};

/// List the cluster's listening sockets and published ports; fail if a socket is reachable from other networks
///
/// With `--cis`, run the CIS Kubernetes Benchmark instead; fail if a check fails without a documented reason.
#[derive(clap::Args)]
pub struct AuditArgs {
    /// Run the CIS Kubernetes Benchmark
    #[arg(long)]
    cis: bool,
}

pub fn run(cx: &Context, args: &AuditArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    if args.cis {
        return cis::run(cx);
    }
    let cluster = asset_dir::read(&cx.dirs.assets(&cx.cluster_name()?))?.cluster;
    let audit = block_on(async { Ok(look(&cluster, cx.driver().as_ref()).await?) })?;
    let Audit { findings, guarded, services } = &audit;
    match cx.output {
        Output::Json => {
            output::json(&json!({ "listeners": findings, "guarded": guarded, "services": services }))?;
        }
        Output::Text => {
            let header = ["NODE", "PROTOCOL", "ADDRESS", "OWNER", "PROGRAM", "VERDICT"];
            output::table(header, findings.iter().map(row));
            if !services.is_empty() {
                output::data("");
                output::all(&status::services(services));
            }
        }
    }
    verdict(&audit)
}

fn row(finding: &Finding) -> [String; 6] {
    let socket = &finding.socket;
    [
        finding.node.clone(),
        socket.protocol.to_string(),
        socket.address.to_string(),
        finding.owner(),
        socket.processes.first().map(|process| process.program.clone()).unwrap_or_default(),
        finding.verdict.to_string(),
    ]
}

fn verdict(Audit { findings, guarded, .. }: &Audit) -> Result<ExitCode, CommandError> {
    let outside = findings.iter().filter(|finding| finding.verdict == Verdict::Outside);
    let outside: Vec<_> =
        outside.map(|finding| format!("`{}` at {}", finding.owner(), finding.socket.address)).collect();
    if !outside.is_empty() {
        return Err(CommandError::failed(format!("reachable from other networks: {}", outside.join(", ")))
            .hint("listen on the node's address (`status.hostIP` in a pod) or on 127.0.0.1, or remove `hostNetwork` from the pod"));
    }
    if !guarded {
        return Err(CommandError::failed(
            "the firewall rules that protect the cluster's network are missing",
        )
        .hint("another program flushed the nftables ruleset; `kayak up` creates the rules again"));
    }
    Ok(ExitCode::SUCCESS)
}
