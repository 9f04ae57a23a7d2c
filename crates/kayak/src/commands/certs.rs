use std::collections::BTreeSet;
use std::process::ExitCode;

use kayak_core::pki::RotationStep;
use kayak_core::plan::Named;
use kayak_engine::health::status::{CertificateReport, certificates};
use kayak_engine::operations::rotate;
use kayak_engine::store::{asset_dir, keystore};
use serde_json::json;

use crate::args::{ConfigArgs, RunArgs};
use crate::context::configuration::Rendering;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};
use crate::session::{Session, require_own};

/// List certificates and keys: who uses them, when they expire, and who renews them
#[derive(clap::Args)]
pub struct CertsArgs {
    #[command(subcommand)]
    command: Option<CertsCommand>,
}

#[derive(clap::Subcommand)]
enum CertsCommand {
    Renew(RenewArgs),
    RotateCa(RotateArgs),
}

/// Issue certificates again, with new keys; no pod restarts
///
/// The old ones stay valid until they expire. docs/security.md says how to lock out a stolen one.
#[derive(clap::Args)]
struct RenewArgs {
    /// The certificates, as `kayak certs` lists them; by default all but CAs
    #[arg(value_name = "NAME")]
    names: Vec<String>,

    #[command(flatten)]
    run: RunArgs,
}

/// Replace all CAs, the service accounts' key and the encryption key, because one was stolen or a CA expires
///
/// Run it three times: first everything trusts the new keys beside the old ones, then everything is issued with the new ones, and
/// finally the old ones are worthless. It says what to do in between. If it is interrupted, run it again.
#[derive(clap::Args)]
struct RotateArgs {
    /// Do not wait until programs have read the new CA, or until old tokens have expired: pods that use the API may have to
    /// restart
    #[arg(long)]
    now: bool,

    #[command(flatten)]
    run: RunArgs,
}

pub fn run(cx: &Context, args: &CertsArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    match &args.command {
        None => list(cx, &name),
        Some(CertsCommand::Renew(args)) => renew(cx, &name, args),
        Some(CertsCommand::RotateCa(args)) => rotate(cx, &name, args),
    }
}

fn list(cx: &Context, name: &str) -> Result<ExitCode, CommandError> {
    let all = block_on(async { Ok(certificates(&cx.open(name).await?).await) })?;
    if cx.output == Output::Json {
        output::json(&all)?;
        return Ok(ExitCode::SUCCESS);
    }
    let row = |it: CertificateReport| {
        let expires = match (it.expires, it.days) {
            (Some(date), Some(days)) if days < 0 => format!("{date} (expired)"),
            (Some(date), Some(days)) => format!("{date} ({days} days)"),
            _ => it.reason.unwrap_or_else(|| "never".into()),
        };
        let [user, renewed_by] = it.used.map_or(["?"; 2], |used| [used.user, used.renewed_by]);
        [it.name, user.into(), expires, renewed_by.into()]
    };
    output::table(["NAME", "USED BY", "EXPIRES", "RENEWED BY"], all.into_iter().map(row));
    if keystore::recorded_rotation(&cx.dirs.assets(name))?.is_some() {
        output::hint("not all keys are replaced yet: `kayak certs rotate-ca` continues");
    }
    Ok(ExitCode::SUCCESS)
}

fn renew(cx: &Context, name: &str, args: &RenewArgs) -> Result<ExitCode, CommandError> {
    require_own(cx, name)?;
    cx.require_running(name)?;
    let directory = cx.dirs.assets(name);
    let session = Session::begin(cx, &asset_dir::read(&directory)?.cluster, &args.run)?;
    let assets = asset_dir::read(&directory)?;
    let renewable = keystore::renewable(&assets);
    if let Some(unknown) = args.names.iter().find(|name| !renewable.contains(*name)) {
        return Err(CommandError::usage(format!("`{unknown}` is no certificate that this command renews"))
            .hint(format!("nothing was changed; use {}", Vec::from_iter(renewable).join(", "))));
    }
    let named = if args.names.is_empty() { renewable } else { BTreeSet::from_iter(args.names.clone()) };
    block_on(session.reconcile(Rendering::renewed(assets, &named)?, &Named::keeping_programs(), None))?;
    let message = format!("renewed {}", Vec::from_iter(named.clone()).join(", "));
    output::result(cx.output, &json!({ "renewed": named }), &message)?;
    Ok(ExitCode::SUCCESS)
}

fn rotate(cx: &Context, name: &str, args: &RotateArgs) -> Result<ExitCode, CommandError> {
    require_own(cx, name)?;
    cx.require_running(name)?;
    let configuration = block_on(ConfigArgs::default().load(cx))?;
    let directory = cx.dirs.assets(name);
    let cluster = block_on(cx.open(name))?;
    block_on(async { Ok(rotate::require_rotatable(&cluster, &configuration.config).await?) })?;
    let session = Session::begin(cx, &asset_dir::read(&directory)?.cluster, &args.run)?;
    let reconcile = async |mut named: Named| {
        session.reconcile(configuration.render_kept(cx, &mut named).await?, &named, None).await
    };
    let Some(step) = block_on(rotate::next_step(&cluster, &directory, !args.now, reconcile))? else {
        return Ok(ExitCode::SUCCESS);
    };
    let (number, next) = result(step);
    output::result(cx.output, &json!({ "step": number, "of": 3 }), &format!("step {number} of 3: {next}"))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the number of a step, and what the user does after it.
fn result(step: RotationStep) -> (usize, &'static str) {
    match step {
        RotationStep::Trust => (
            1,
            "everything trusts the new keys, too. Replace copies of the kubeconfig, and restart pods that read the cluster's CA only \
             when they start. Run this again after 10 minutes",
        ),
        RotationStep::Issue => (
            2,
            "the new keys are in use. Replace copies of the kubeconfig again. Run this again after 70 minutes, when old tokens have \
             expired",
        ),
        RotationStep::Drop => (3, "certificates and tokens of the old keys are refused"),
    }
}
