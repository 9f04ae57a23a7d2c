//! Hidden commands that kayak runs inside nodes and containers.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use kayak_agent::control_plane::etcd;
use kayak_agent::entry::{init, inspect, instance, look, member, probe, sockets, stop_pods};
use kayak_agent::node::{pods, programs};
use kayak_agent::{agent, status};
use kayak_core::base::duration::age;
use kayak_core::base::paths::NODE_CONFIG;
use kayak_core::node::pods::PodRow;
use kayak_core::node::sockets::SocketRow;
use kayak_engine::store::keystore;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};

#[derive(Subcommand)]
pub enum InsideCommand {
    /// The first process of a node
    #[command(hide = true)]
    Init,
    /// The node's agent
    #[command(hide = true)]
    Agent,
    /// Start a component on its instance address
    #[command(hide = true)]
    Instance(InstanceArgs),
    /// Start etcd as a member of the cluster
    #[command(hide = true)]
    Member(MemberArgs),
    /// Remove another node's etcd member
    #[command(hide = true)]
    EtcdRemove {
        /// The member's node
        node: String,
        /// Only check whether etcd keeps its quorum without the member
        #[arg(long)]
        ask: bool,
    },
    /// Renew the certificates on this controller's disk, and list them
    #[command(hide = true)]
    RenewCertificates,
    /// Install the programs of a tar archive from standard input, and replace the agent
    #[command(hide = true)]
    UpdatePrograms,
    /// Make the scheduled backup if it is due, and print the seconds until the next one
    #[command(hide = true)]
    ScheduledBackup,
    /// Probe the health of a component
    #[command(hide = true)]
    Probe(ProbeArgs),
    /// List pods and containers of this node
    #[command(hide = true)]
    Pods {
        /// Include the last N lines of each log
        #[arg(long, default_value_t = 0, value_name = "N")]
        tail: usize,
    },
    /// End the users' pods of this node, and keep the kubelet stopped until standard input ends
    #[command(hide = true)]
    StopPods,
    /// List the listening sockets of this node
    #[command(hide = true)]
    Sockets,
    /// Report flags and files of this node's processes, as JSON
    #[command(hide = true)]
    Inspect,
    /// Report the state of agent, pods and runtime of this node, as JSON
    #[command(hide = true)]
    Look {
        /// Report again on every change
        #[arg(long)]
        follow: bool,
    },
    /// Report the agent's status, as JSON
    #[command(hide = true)]
    AgentStatus {
        /// Report again on every change
        #[arg(long)]
        follow: bool,
    },
}

#[derive(clap::Args)]
pub struct InstanceArgs {
    /// Wait until this answers 200
    #[arg(long, value_name = "URL", requires = "wait_ca")]
    wait: Option<String>,
    /// The CA that signed its certificate
    #[arg(long, value_name = "FILE")]
    wait_ca: Option<PathBuf>,
    /// The client certificate to show to it
    #[arg(long, value_name = "FILE", requires = "wait_key")]
    wait_cert: Option<PathBuf>,
    /// The client certificate's key
    #[arg(long, value_name = "FILE", requires = "wait_cert")]
    wait_key: Option<PathBuf>,
    /// Give a flag of the component a file with this content
    #[arg(long, value_name = "FLAG=CONTENT")]
    file: Option<String>,
    /// The component and its flags
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

#[derive(clap::Args)]
pub struct MemberArgs {
    /// The node's name, also the member's
    #[arg(long)]
    name: String,
    /// The CA that signed other members' certificates
    #[arg(long, value_name = "FILE")]
    ca: PathBuf,
    /// The client certificate to show to them
    #[arg(long, value_name = "FILE")]
    cert: PathBuf,
    /// The client certificate's key
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// etcd and its flags
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

#[derive(clap::Args)]
pub struct ProbeArgs {
    /// The address, if not the instance's own
    #[arg(long)]
    address: Option<IpAddr>,
    /// The port
    #[arg(long)]
    port: u16,
    /// The path that answers 200
    #[arg(long)]
    path: String,
    /// The CA that signed the certificate
    #[arg(long, value_name = "FILE")]
    ca: PathBuf,
    /// The name in the certificate
    #[arg(long)]
    server_name: String,
    /// How long to wait until the component is healthy
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    wait: u64,
}

pub fn run(cx: &Context, command: InsideCommand) -> Result<ExitCode, CommandError> {
    match command {
        InsideCommand::Init => init::run(&["agent".into()])?,
        InsideCommand::Agent => agent::run(NODE_CONFIG.as_ref())?,
        InsideCommand::Instance(args) => match block_on(async { Ok(instance::run(args.into()).await?) })? {},
        InsideCommand::Member(args) => block_on(async { Ok(member::run(args.into()).await?) })?,
        InsideCommand::EtcdRemove { node, ask: true } => {
            block_on(async { Ok(etcd::may_be_removed(NODE_CONFIG.as_ref(), &node).await?) })?;
        }
        InsideCommand::EtcdRemove { node, ask: false } => {
            block_on(async { Ok(etcd::remove(NODE_CONFIG.as_ref(), &node).await?) })?;
        }
        InsideCommand::RenewCertificates => {
            let renewed = keystore::renew_in_node("/".into(), time::OffsetDateTime::now_utc())?;
            output::all(&renewed.into_iter().map(camino::Utf8PathBuf::into_string).collect::<Vec<_>>());
        }
        InsideCommand::UpdatePrograms => block_on(async { Ok(programs::update(std::io::stdin()).await?) })?,
        InsideCommand::ScheduledBackup => {
            output::data(&block_on(crate::session::backup::scheduled::run())?.to_string());
        }
        InsideCommand::Probe(args) => block_on(async { Ok(probe::run(args.into()).await?) })?,
        InsideCommand::Pods { tail } => {
            let rows = block_on(async { Ok(pods::list(tail).await?) })?;
            print(cx, &rows)?;
        }
        InsideCommand::StopPods => {
            let report = |progress| output::data(&serde_json::json!(progress).to_string());
            block_on(async { Ok(stop_pods::run(tokio::io::stdin(), report).await?) })?;
        }
        InsideCommand::Sockets => {
            let rows = block_on(async { Ok(sockets::list().await?) })?;
            print_sockets(cx, &rows)?;
        }
        InsideCommand::Inspect => output::json(&inspect::node()?)?,
        InsideCommand::Look { follow: true } => {
            block_on(async { Ok(look::follow(tokio::io::stdout()).await?) })?;
        }
        InsideCommand::Look { follow: false } => {
            output::json(&block_on(async { Ok(look::once().await) })?)?;
        }
        InsideCommand::AgentStatus { follow: true } => {
            block_on(async { Ok(status::follow(tokio::io::stdout()).await?) })?;
        }
        InsideCommand::AgentStatus { follow: false } => {
            output::json(&block_on(async { Ok(status::read().await?) })?)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn print(cx: &Context, pods: &[PodRow]) -> Result<(), CommandError> {
    if cx.output == Output::Json {
        return Ok(output::json(&pods)?);
    }
    let rows = pods.iter().flat_map(|pod| {
        pod.containers.iter().map(|container| {
            let exit = container.exit.as_ref().map(|exit| format!(" ({}, {})", exit.code, exit.reason));
            [
                pod.namespace.clone(),
                pod.name.clone(),
                container.name.clone(),
                format!("{}{}", container.state, exit.unwrap_or_default()),
                container.restarts.to_string(),
                age(container.age_seconds),
                container.image.clone(),
            ]
        })
    });
    output::table(["NAMESPACE", "POD", "CONTAINER", "STATE", "RESTARTS", "AGE", "IMAGE"], rows);
    Ok(())
}

fn print_sockets(cx: &Context, sockets: &[SocketRow]) -> Result<(), CommandError> {
    if cx.output == Output::Json {
        return Ok(output::json(&sockets)?);
    }
    let mut rows = Vec::new();
    for socket in sockets {
        let (protocol, address) = (socket.protocol.to_string(), socket.address.to_string());
        let mut row = |[pid, program, owner]: [String; 3]| {
            rows.push([protocol.clone(), address.clone(), pid, program, owner]);
        };
        if socket.processes.is_empty() {
            row(["-", "-", "none of this node"].map(str::to_owned));
        }
        for process in &socket.processes {
            row([process.pid.to_string(), process.program.clone(), process.owner.to_string()]);
        }
    }
    output::table(["PROTOCOL", "ADDRESS", "PID", "PROGRAM", "OWNER"], rows);
    Ok(())
}

impl From<InstanceArgs> for instance::Options {
    fn from(args: InstanceArgs) -> Self {
        let identity = args.wait_cert.zip(args.wait_key).map(|(cert, key)| member::Identity { cert, key });
        let wait = args.wait.zip(args.wait_ca).map(|(url, ca)| instance::Dependency { url, ca, identity });
        Self { wait, file: args.file, command: args.command }
    }
}

impl From<MemberArgs> for member::Options {
    fn from(args: MemberArgs) -> Self {
        Self {
            name: args.name,
            files: member::MemberFiles::of_node(),
            credentials: member::Credentials {
                ca: args.ca,
                identity: member::Identity { cert: args.cert, key: args.key },
            },
            command: args.command,
        }
    }
}

impl From<ProbeArgs> for probe::Options {
    fn from(args: ProbeArgs) -> Self {
        Self {
            address: args.address,
            port: args.port,
            path: args.path,
            ca: args.ca,
            server_name: args.server_name,
            wait: Duration::from_secs(args.wait),
        }
    }
}
