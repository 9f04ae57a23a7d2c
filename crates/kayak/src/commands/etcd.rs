mod adopt;

use std::process::{Command, ExitCode};

use kayak_agent::control_plane::etcd::Members;
use kayak_engine::health::status::{self, EtcdReport};
use serde_json::json;

use crate::context::{Context, block_on, etcd};
use crate::error::CommandError;
use crate::output::status::megabytes;
use crate::output::{self, Output, Progress};
use crate::session::running_cluster;

#[derive(clap::Subcommand)]
pub enum EtcdCommand {
    /// Show the members, their conditions and the last backup; exits with 1 if a member is unhealthy
    Status,
    /// List the members
    Members,
    /// Drop old versions of objects, and return the free space to the disks
    ///
    /// One member pauses at a time, the leader last. The agents do it by themselves when half of a database is free.
    Defrag,
    /// Make another member the leader
    ///
    /// etcd drops the writes that arrive during the transfer; their clients get an error.
    MoveLeader {
        /// The node of the new leader; by default any
        node: Option<String>,
    },
    /// Run etcdctl with the cluster's certificates: `kayak etcd ctl -- get /registry --prefix --keys-only`
    Ctl {
        /// The arguments of etcdctl
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENT")]
        arguments: Vec<String>,
    },
    Adopt(adopt::AdoptArgs),
}

pub fn run(cx: &Context, command: &EtcdCommand) -> Result<ExitCode, CommandError> {
    match command {
        EtcdCommand::Status => return print_status(cx),
        EtcdCommand::Members if cx.output == Output::Json => output::json(&etcd_report(cx)?.members)?,
        EtcdCommand::Members => output::all(&output::status::etcd(&etcd_report(cx)?)),
        EtcdCommand::Defrag => defragment(cx)?,
        EtcdCommand::MoveLeader { node } => move_leader(cx, node.as_deref())?,
        EtcdCommand::Ctl { arguments } => return Ok(cx.hand_over(etcdctl(cx, arguments)?)?),
        EtcdCommand::Adopt(args) => adopt::run(cx, args)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn etcd_report(cx: &Context) -> Result<EtcdReport, CommandError> {
    cx.require_access()?;
    block_on(async { Ok(status::report(&cx.open(&cx.cluster_name()?).await?).await?.etcd) })
}

fn print_status(cx: &Context) -> Result<ExitCode, CommandError> {
    let etcd = etcd_report(cx)?;
    match cx.output {
        Output::Json => output::json(&etcd)?,
        Output::Text => output::all(
            &[
                output::status::etcd(&etcd),
                vec![output::status::last_backup(&etcd)],
                output::status::etcd_warnings(&etcd),
            ]
            .concat(),
        ),
    }
    let is_healthy = etcd.members.iter().all(|member| member.healthy == Some(true));
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn defragment(cx: &Context) -> Result<(), CommandError> {
    let name = running_cluster(cx)?;
    let (_lock, progress) = (cx.lock(&name)?, Progress::new(cx.output));
    let work = async { Ok(etcd::members(cx, &name).await?.compact_and_defragment().await?) };
    let done = block_on(progress.step("compact and defragment", work))?;
    progress.finish();
    if cx.output == Output::Json {
        return Ok(output::json(&done)?);
    }
    let rows = done.into_iter().map(|it| [it.node, megabytes(it.bytes_before), megabytes(it.bytes_after)]);
    output::table(["ETCD", "BEFORE", "AFTER"], rows);
    Ok(())
}

fn move_leader(cx: &Context, node: Option<&str>) -> Result<(), CommandError> {
    let name = running_cluster(cx)?;
    let addresses = block_on(etcd::addresses(cx, &name))?;
    if let Some(unknown) = node.filter(|node| !addresses.contains_key(*node)) {
        return Err(CommandError::usage(format!("etcd has no member on `{unknown}`"))
            .hint("`kayak etcd members` lists them"));
    }
    let leader = block_on(async {
        Ok(Members::new(&addresses, &etcd::credentials(cx, &name)?).move_leader(node).await?)
    })?;
    Ok(output::result(cx.output, &json!({ "leader": leader }), &format!("`{leader}` leads etcd"))?)
}

fn etcdctl(cx: &Context, arguments: &[String]) -> Result<Command, CommandError> {
    let name = running_cluster(cx)?;
    let (mut addresses, credentials) = (block_on(etcd::addresses(cx, &name))?, etcd::credentials(cx, &name)?);
    let mut command = Command::new(cx.program(&name, "etcdctl", |images| images.etcd)?);
    command
        .arg("--cacert")
        .arg(&credentials.ca)
        .arg("--cert")
        .arg(&credentials.identity.cert)
        .arg("--key")
        .arg(&credentials.identity.key);
    // etcdctl takes a snapshot only if there is one endpoint.
    if arguments.iter().any(|word| word == "snapshot") {
        let best = block_on(async {
            Ok(Members::new(&addresses, &credentials).most_advanced().await?.0.to_owned())
        })?;
        addresses.retain(|node, _| *node == best);
    }
    if !arguments.iter().any(|word| word.starts_with("--endpoints")) {
        command.args(addresses.into_values().map(|address| format!("--endpoints=https://{address}")));
    }
    command.args(arguments);
    Ok(command)
}
