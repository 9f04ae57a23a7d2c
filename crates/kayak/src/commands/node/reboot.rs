//! Restarts nodes one after another, each when the cluster is healthy again. The remaining nodes are recorded, so that an
//! interrupted run can be continued.

use std::io::{self, ErrorKind};
use std::process::ExitCode;

use camino::Utf8PathBuf;
use clap::Args;
use kayak_core::cluster::Role;
use kayak_core::plan::{Observed, Plan, Step, Violation, lint};
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::reconcile::shutdown;
use kayak_engine::store::asset_dir;
use kayak_system::durable;

use crate::args::{RunArgs, StopArgs};
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output, Progress};
use crate::session::Session;

#[derive(Args)]
#[command(after_help = "Examples:
  kayak node reboot worker-0
  kayak node reboot --all
  kayak node reboot            # continue an interrupted run")]
pub struct RebootArgs {
    /// The nodes, in this order
    #[arg(value_name = "NODE", conflicts_with = "all")]
    nodes: Vec<String>,

    /// All nodes, workers first; continues an interrupted run
    #[arg(long)]
    all: bool,

    #[command(flatten)]
    stop: StopArgs,

    #[command(flatten)]
    run: RunArgs,
}

pub fn run(cx: &Context, args: &RebootArgs) -> Result<ExitCode, CommandError> {
    let name = cx.cluster_name()?;
    let cluster = asset_dir::read(&cx.dirs.assets(&name))?.cluster;
    let session = Session::begin(cx, &cluster, &args.run)?;
    let queue = Queue(cx.dirs.cluster(&name).join("reboot.json"));
    let existing: Vec<_> = cluster.nodes.iter().map(|node| (node.name.clone(), node.role)).collect();
    let mut nodes = choose(args, queue.read()?, &existing)?;
    queue.write(&nodes)?;
    session.resume(&name)?;
    let (_, observed) = look(cx, &name)?;
    if let Err(refused) = nodes.iter().try_for_each(|node| check_quorum(node, &observed)) {
        queue.write(&[])?;
        return Err(refused);
    }
    while let Some(node) = nodes.first().cloned() {
        output::note(&format!("restarting node `{node}`"));
        let (cluster, observed) = look(cx, &name)?;
        check_quorum(&node, &observed)?;
        let (progress, stopped) = (Progress::new(cx.output), [cluster.node_id(&node)]);
        let report = |event| progress.event(&event);
        block_on(async {
            Ok(shutdown::stop(cluster.driver.as_ref(), &stopped, args.stop.mode(), &report).await?)
        })?;
        progress.finish();
        session.resume(&name)?;
        nodes.remove(0);
        queue.write(&nodes)?;
    }
    if cx.output == Output::Text {
        output::note("done: the cluster is healthy");
    }
    Ok(ExitCode::SUCCESS)
}

/// Chooses the named nodes, those of an interrupted run, or all.
fn choose(
    args: &RebootArgs,
    interrupted: Option<Vec<String>>,
    existing: &[(String, Role)],
) -> Result<Vec<String>, CommandError> {
    let exists = |node: &String| existing.iter().any(|(name, _)| name == node);
    if !args.nodes.is_empty() {
        return match args.nodes.iter().find(|node| !exists(node)) {
            Some(unknown) => {
                Err(CommandError::usage(format!("there is no node `{unknown}`")).hint("nothing was changed"))
            }
            None => Ok(args.nodes.clone()),
        };
    }
    match interrupted {
        Some(nodes) => Ok(nodes.into_iter().filter(exists).collect()),
        None if args.all => {
            let of =
                |role| existing.iter().filter(move |(_, own)| *own == role).map(|(name, _)| name.clone());
            Ok(of(Role::Worker).chain(of(Role::Controller)).collect())
        }
        None => Err(CommandError::usage("which nodes? There is no interrupted run to continue")
            .hint("name some, or use `--all`; nothing was changed")),
    }
}

/// The file with the nodes that are still to be restarted.
struct Queue(Utf8PathBuf);

impl Queue {
    fn read(&self) -> Result<Option<Vec<String>>, CommandError> {
        match fs_err::read(&self.0) {
            Ok(json) => Ok(Some(serde_json::from_slice(&json)?)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn write(&self, nodes: &[String]) -> io::Result<()> {
        if nodes.is_empty() {
            return match fs_err::remove_file(&self.0) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
        }
        durable::write(self.0.as_ref(), serde_json::json!(nodes).to_string().as_bytes(), 0o644)
    }
}

fn look(cx: &Context, name: &str) -> Result<(ClusterHandle, Observed), CommandError> {
    block_on(async {
        let cluster = cx.open(name).await?;
        let observed = cx.observe(&cluster).await?;
        Ok((cluster, observed))
    })
}

/// Refuses to stop a node that etcd needs for its majority.
fn check_quorum(node: &str, observed: &Observed) -> Result<(), CommandError> {
    let restart = Plan::disruption([Step::StopNode(node.into())], &[node.to_owned()]);
    if lint(&restart, observed).iter().any(|note| matches!(note, Violation::LosesQuorum { .. })) {
        return Err(CommandError::failed(format!("without `{node}` etcd would have no majority"))
            .hint("name other nodes; `kayak stop` and `kayak resume` restart the whole cluster"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use camino::Utf8Path;

    use super::*;

    fn chosen(line: &str, interrupted: Option<&[&str]>) -> Result<Vec<String>, String> {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: RebootArgs,
        }
        let words = std::iter::once("reboot").chain(line.split_whitespace());
        let args = <Line as clap::Parser>::try_parse_from(words).unwrap().args;
        let interrupted = interrupted.map(|nodes| nodes.iter().map(|&node| node.to_owned()).collect());
        let existing =
            [("controller-0", Role::Controller), ("worker-0", Role::Worker), ("worker-1", Role::Worker)]
                .map(|(name, role)| (name.to_owned(), role));
        choose(&args, interrupted, &existing).map_err(|error| error.line())
    }

    #[test]
    fn interrupted_runs_are_continued() {
        assert_eq!(chosen("--all", None).unwrap(), ["worker-0", "worker-1", "controller-0"]);
        let left: &[&str] = &["worker-1", "worker-9", "controller-0"];
        assert_eq!(chosen("--all", Some(left)).unwrap(), ["worker-1", "controller-0"]);
        assert_eq!(chosen("", Some(left)).unwrap(), ["worker-1", "controller-0"]);
        assert_eq!(chosen("worker-0", Some(left)).unwrap(), ["worker-0"]);
        assert!(chosen("", None).unwrap_err().starts_with("which nodes?"));
        assert!(chosen("worker-7", None).unwrap_err().contains("`worker-7`"));
    }

    #[test]
    fn the_queue_exists_until_it_is_empty() {
        let directory = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(directory.path()).unwrap().join("reboot.json");
        let queue = Queue(path.clone());
        assert_eq!(queue.read().unwrap(), None);
        queue.write(&["worker-1".into()]).unwrap();
        assert_eq!(queue.read().unwrap(), Some(vec!["worker-1".to_owned()]));
        for _ in 0..2 {
            queue.write(&[]).unwrap();
            assert!(!path.exists());
        }
        std::fs::write(&path, "{").unwrap();
        assert!(queue.read().is_err());
    }
}
