use std::process::ExitCode;

use kayak_core::cluster::Cluster;
use kayak_core::join::{CaHash, join_line, secret_id};
use kayak_engine::api;
use kayak_engine::cluster::tokens::{self, Listed};
use kayak_engine::operations::join::ca_hash;
use kayak_engine::store::asset_dir;
use serde_json::json;
use time::OffsetDateTime;

use crate::args::lifetime;
use crate::context::configuration::read;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};
use crate::session::running_cluster;

#[derive(clap::Subcommand)]
pub enum TokenCommand {
    Create(CreateArgs),
    /// List tokens, without their secrets
    List,
    Revoke(RevokeArgs),
}

/// Create a token, and print the command that joins another machine
#[derive(clap::Args)]
pub struct CreateArgs {
    /// When the token expires, such as `24h`, `90m` or `45s`
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = lifetime)]
    ttl: time::Duration,

    /// Allow machines that join with this token to become controllers
    #[arg(long)]
    controller: bool,
}

/// Revoke a token; machines that joined with it stay in the cluster
#[derive(clap::Args)]
pub struct RevokeArgs {
    /// The token, or its first six characters, which `kayak token list` shows
    #[arg(value_name = "TOKEN")]
    token: String,
}

pub fn run(cx: &Context, command: &TokenCommand) -> Result<ExitCode, CommandError> {
    let directory = cx.admin_assets(&running_cluster(cx)?)?;
    let cluster = asset_dir::read(&directory)?.cluster;
    let admin = read(&asset_dir::kubeconfig(&directory))?;
    match command {
        TokenCommand::Create(args) => create(cx, &cluster, &admin, args),
        TokenCommand::List => list(cx, &admin),
        TokenCommand::Revoke(args) => revoke(cx, &admin, args),
    }
}

fn create(cx: &Context, cluster: &Cluster, admin: &str, args: &CreateArgs) -> Result<ExitCode, CommandError> {
    if !cluster.config.join {
        return Err(CommandError::usage(format!(
            "the configuration of `{}` does not let machines join",
            cluster.name()
        ))
        .hint("set `join: true` in it, and run `kayak up`; no token was created"));
    }
    let ca = read(&cx.admin_assets(cluster.name())?.join("tls/ca.crt"))?;
    let pin: CaHash =
        ca_hash(&ca).ok_or_else(|| CommandError::failed("the cluster's CA certificate is invalid"))?;
    let (token, until) = block_on(async {
        let client = api::client(admin).await?;
        Ok(tokens::create(&client, args.ttl, args.controller).await?)
    })?;
    let url = cluster.api_url();
    let address = url.trim_start_matches("https://");
    let line = join_line(address, &token, &pin, args.controller);
    if cx.output == Output::Json {
        output::json(&json!({
            "id": token.id(), "token": token.expose().expose(), "until": until, "controller": args.controller,
            "caHash": pin.to_string(), "address": address, "join": line.expose(),
        }))?;
        return Ok(ExitCode::SUCCESS);
    }
    output::data(line.expose());
    output::note(&format!(
        "run this on any machine that reaches {address}, until {until}; the token is not shown again"
    ));
    output::hint(&format!("`kayak token revoke {}` revokes the token", token.id()));
    Ok(ExitCode::SUCCESS)
}

fn list(cx: &Context, admin: &str) -> Result<ExitCode, CommandError> {
    let listed = block_on(async {
        let client = api::client(admin).await?;
        Ok(tokens::list(&client, OffsetDateTime::now_utc()).await?)
    })?;
    if cx.output == Output::Json {
        output::json(&listed)?;
        return Ok(ExitCode::SUCCESS);
    }
    if listed.is_empty() {
        output::note("there are no tokens");
        return Ok(ExitCode::SUCCESS);
    }
    let row = |token: Listed| {
        let purpose = match (token.joins, token.controller) {
            (false, _) => "other purposes",
            (true, false) => "workers",
            (true, true) => "controllers and workers",
        };
        let until = token.until.unwrap_or_else(|| "never".into());
        let until = if token.expired { format!("{until} (expired)") } else { until };
        [token.id, purpose.into(), until]
    };
    output::table(["TOKEN", "FOR", "EXPIRES"], listed.into_iter().map(row));
    Ok(ExitCode::SUCCESS)
}

fn revoke(cx: &Context, admin: &str, args: &RevokeArgs) -> Result<ExitCode, CommandError> {
    let secret = secret_id(&args.token).map_err(|error| CommandError::from(error).of_usage())?;
    let id = secret.name.trim_start_matches("bootstrap-token-").to_owned();
    let existed = block_on(async {
        let client = api::client(admin).await?;
        Ok(tokens::revoke(&client, &secret).await?)
    })?;
    if !existed {
        return Err(
            CommandError::usage(format!("there is no token `{id}`")).hint("`kayak token list` shows them")
        );
    }
    let message = format!("revoked token `{id}`; machines that joined with it stay");
    output::result(cx.output, &json!({ "revoked": id }), &message)?;
    Ok(ExitCode::SUCCESS)
}
