mod count;
mod drain;
mod list;
mod reboot;
mod remote;

use std::process::ExitCode;

use kayak_engine::driver::{ExecIo, NodeId};
use tokio::io::AsyncRead;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use kayak_core::base::paths::{BINARY, LOG_DIR};

#[derive(clap::Subcommand)]
pub enum NodeCommand {
    /// Show the log of a unit of a node
    Logs {
        /// The node
        node: String,
        /// `agent`, `containerd` or `kubelet`
        #[arg(default_value = "agent")]
        unit: String,
        /// Print new lines as they are written
        #[arg(short, long)]
        follow: bool,
        /// The number of lines to begin with
        #[arg(long, default_value_t = 200, value_name = "N")]
        tail: u32,
    },
    /// Open a shell in a node, or run a command there
    Shell {
        /// The node
        node: String,
        /// The command instead of a shell
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// List all nodes: also those of other machines, and those that are no longer in the configuration
    List,
    /// Add nodes
    ///
    /// The same as `up` with a larger number: it is written into the configuration, and the names follow from it.
    Add(count::AddArgs),
    /// Remove nodes, dead or alive
    ///
    /// Pods are evicted first, within their disruption budgets; pods of DaemonSets run to the end. A controller leaves
    /// etcd, unless the others would have no majority. Then the node is deleted with its files, keys among them, and its
    /// Node object. The node of another machine stays on that machine, but the cluster no longer accepts its certificate
    /// and its token.
    Remove(count::RemoveArgs),
    /// Cordon a node, and evict its pods
    ///
    /// Pods of DaemonSets stay. If a disruption budget blocks an eviction until the timeout, the command fails, and the
    /// node stays cordoned.
    Drain {
        /// The node
        node: String,
        /// How long pods may take
        #[arg(long, alias = "patience", default_value_t = 180, value_name = "SECONDS")]
        timeout: u64,
    },
    /// Restart nodes one after another
    ///
    /// Each node waits until the cluster is healthy. Then it is cordoned, drained within the disruption budgets, restarted and
    /// uncordoned. Pods that no other node may take restart with their node, and with `--now` all pods do.
    Reboot(reboot::RebootArgs),
    /// List pods and containers from the container runtime, with the API up or down
    Ps {
        /// The node
        node: String,
    },
}

pub fn run(cx: &Context, command: NodeCommand) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let words = |words: &[&str]| words.iter().map(|&w| w.to_owned()).collect::<Vec<_>>();
    match command {
        NodeCommand::Logs { node, unit, follow, tail } => {
            if !unit.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
                return Err(CommandError::usage(format!("`{unit}` is no name of a unit")));
            }
            let lines = format!("--lines={tail}");
            let mut command = words(&["tail", &lines, &format!("{LOG_DIR}/{unit}.log")]);
            if follow {
                command.push("--follow=name".into());
            }
            exec(cx, &node, &command, Input::None)
        }
        NodeCommand::Shell { node, command } if command.is_empty() => {
            exec(cx, &node, &words(&["bash"]), Input::Terminal)
        }
        NodeCommand::Shell { node, command } => exec(cx, &node, &command, Input::Inherited),
        NodeCommand::List => list::run(cx),
        NodeCommand::Add(args) => count::add(cx, &args),
        NodeCommand::Remove(args) => count::remove(cx, &args),
        NodeCommand::Drain { node, timeout } => drain::run(cx, &node, timeout),
        NodeCommand::Reboot(args) => reboot::run(cx, &args),
        NodeCommand::Ps { node } => {
            let format = format!("--output={}", cx.output_name());
            exec(cx, &node, &words(&[BINARY, "pods", &format]), Input::None)
        }
    }
}

/// The standard input of a program in a node.
#[derive(Clone, Copy)]
pub(super) enum Input {
    /// Leaves kayak's own input to a script that runs kayak in a loop over it.
    None,
    Inherited,
    Terminal,
}

pub(super) fn exec(
    cx: &Context,
    node: &str,
    command: &[String],
    input: Input,
) -> Result<ExitCode, CommandError> {
    let id = NodeId::new(cx.cluster_name()?, node);
    let code = block_on(async {
        let driver = cx.driver();
        let (mut nothing, mut inherited) = (tokio::io::empty(), tokio::io::stdin());
        let stdin: &mut (dyn AsyncRead + Send + Unpin) = match input {
            Input::Terminal => return Ok(driver.exec(&id, command, ExecIo::Terminal).await?),
            Input::None => &mut nothing,
            Input::Inherited => &mut inherited,
        };
        let (mut stdout, mut stderr) = (tokio::io::stdout(), tokio::io::stderr());
        let io = ExecIo::Streams { stdin, stdout: &mut stdout, stderr: &mut stderr };
        Ok(driver.exec(&id, command, io).await?)
    })?;
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)))
}
