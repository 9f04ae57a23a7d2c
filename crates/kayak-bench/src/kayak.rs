//! kayak, driven as a user drives it.

use std::process::Stdio;
use std::time::Instant;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err::{self as fs, File};
use futures::future::try_join_all;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::command;
use crate::environment::{Environment, NODES, PODS, SERVICES};
use crate::error::BenchError;
use crate::installer::{Installer, Phase, Shape, Up, finish, place_prober, wait_for_file};

/// A file below `/etc/kubernetes` that every node has. When it exists, so do the node's directories.
const NODE_FILE: &str = "kubelet/config.yaml";
/// kubeadm has none.
const WITHOUT_ADD_ONS: &str = "storage: { enabled: false }\nmetrics: { server: false }\n";

#[derive(Debug)]
pub struct Kayak {
    /// The cluster's name.
    pub name: &'static str,
    pub profile: &'static str,
    pub shape: Shape,
    /// The image of the prober.
    pub image: String,
}

#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
enum Event {
    StepDone {
        step: String,
    },
    Holds {
        check: serde_json::Value,
    },
    PhaseDone {
        phase: String,
        seconds: f64,
    },
    #[serde(other)]
    Other,
}

impl Kayak {
    /// A cluster that is not compared, and so has no prober.
    pub fn new(name: &'static str, shape: Shape) -> Self {
        Self { name, profile: "default", shape, image: String::new() }
    }

    /// A command about the cluster, with JSON output.
    pub fn command(&self, env: &Environment, arguments: &[&str]) -> Command {
        let mut command = Command::new(&env.kayak);
        command.args(["--output", "json", "--cluster", self.name]).args(arguments);
        command.env("KAYAK_STATE_DIR", &env.state).stdin(Stdio::null());
        command
    }

    /// Writes the configuration file and returns its path.
    pub fn write_config(&self, env: &Environment) -> Result<Utf8PathBuf, BenchError> {
        let path = env.logs.join(format!("{}.yaml", self.name));
        let Self { name, profile, shape, .. } = self;
        let text = format!(
            "name: {name}\nprofile: {profile}\n{WITHOUT_ADD_ONS}controllers: {}\nworkers: {}\nnetwork:\n  egress: false\n  \
             nodes: {NODES}\n  pods: {PODS}\n  services: {SERVICES}\n",
            shape.controllers, shape.workers
        );
        fs::write(&path, text)?;
        Ok(path)
    }

    /// Starts `kayak up`, which writes its errors to a file in `logs`.
    pub fn start_up(&self, env: &Environment, logs: &Utf8Path) -> Result<Child, BenchError> {
        let config = self.write_config(env)?;
        let errors = File::create(logs.join("up.err"))?.into_parts().0;
        let mut command = self.command(env, &["up", "--config", config.as_str()]);
        command.stdout(Stdio::piped()).stderr(errors).kill_on_drop(true);
        command.spawn().map_err(|source| BenchError::Start { line: command::line(&command), source })
    }

    /// Runs `kayak up` and returns its phases.
    pub async fn bring_up(&self, env: &Environment, logs: &Utf8Path) -> Result<Vec<Phase>, BenchError> {
        let mut child = self.start_up(env, logs)?;
        let (mut text, mut phases, mut last) = (String::new(), Vec::new(), None);
        if let Some(output) = child.stdout.take() {
            let mut lines = BufReader::new(output).lines();
            while let Some(line) = lines.next_line().await? {
                let event = serde_json::from_str(&line);
                match event.map_err(|source| BenchError::Event { line: line.clone(), source })? {
                    Event::StepDone { step } => last = Some(step),
                    Event::Holds { check } => last = Some(check.to_string()),
                    Event::PhaseDone { phase, seconds } => {
                        phases.push(Phase { name: phase, seconds, last: last.take() });
                    }
                    Event::Other => {}
                }
                text += &line;
                text.push('\n');
            }
        }
        let status = child.wait().await?;
        fs::write(logs.join("events.json"), &text)?;
        if !status.success() {
            let output = fs::read_to_string(logs.join("up.err"))?;
            let code = status.code().unwrap_or(-1);
            return Err(BenchError::Failed { line: "kayak up".into(), code, output });
        }
        Ok(phases)
    }
}

impl Installer for Kayak {
    fn name(&self) -> &'static str {
        self.name
    }

    fn shape(&self) -> Shape {
        self.shape
    }

    async fn up(&self, env: &Environment, logs: &Utf8Path) -> Result<Up, BenchError> {
        let start = Instant::now();
        let nodes = self.shape.nodes();
        let answers = try_join_all(nodes.iter().map(async |node| {
            let file = env.node_dir(self.name, node, "etc-kubernetes").join(NODE_FILE);
            wait_for_file(&file, "the node's files", logs).await?;
            let answered = place_prober(env, self.name, node, &self.image)?;
            wait_for_file(&answered, "an answer of cluster DNS", logs).await
        }));
        let tool = async { self.bring_up(env, logs).await.map(|phases| (phases, Instant::now())) };
        let (answers, (phases, end)) = tokio::try_join!(answers, tool)?;
        finish(env, self, logs).await?;
        Ok(Up::new(start, end, answers.into_iter().max().unwrap_or(end), phases))
    }

    async fn up_again(&self, env: &Environment, logs: &Utf8Path) -> Result<Option<f64>, BenchError> {
        let start = Instant::now();
        self.bring_up(env, logs).await?;
        Ok(Some(start.elapsed().as_secs_f64()))
    }

    fn kubeconfig(&self, env: &Environment) -> Utf8PathBuf {
        env.state.join(self.name).join("assets/auth/kubeconfig")
    }

    async fn down(&self, env: &Environment) -> Result<(), BenchError> {
        command::run(&mut self.command(env, &["down", "--yes"])).await.map(drop)
    }
}
