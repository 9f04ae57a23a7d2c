//! Runs etcd and an API server on a snapshot, outside any cluster. They end with this process, and their files are removed.

use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::DirBuilderExt as _;
use std::process::Stdio;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_bundle::{Bundle, UnpackError};
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::operations::upgrade::rehearsal::{ETCD_SOCKET, api_server};
use kayak_core::render::assets::{Assets, AssetsError};
use kube::config::Kubeconfig;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{sleep, timeout};

use crate::api::{self, ApiError};

/// The inner shell executes commands until its standard input ends, which also happens when kayak is killed. The kernel kills
/// the programs of a PID namespace with its first process. An ordinary container may create no namespace, so there a process
/// group takes its place.
const GUARD: &str = r#"cd "$0" || exit
if unshare --pid --fork true 2>/dev/null; then unshare --pid --fork sh; else setsid sh -c 'sh; kill -KILL 0'; fi 2>/dev/null
cd / && rm -rf "$0""#;
/// How many lines of a log an error shows.
const LINES: usize = 5;

/// Half a minute is enough on two busy cores.
const START: Duration = Duration::from_mins(2);
const POLL: Duration = Duration::from_millis(100);

/// The name of the snapshot in the directory.
pub const SNAPSHOT: &str = "etcd.db";

#[derive(Debug, thiserror::Error)]
pub enum SandboxError {
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error(transparent)]
    Bundle(#[from] UnpackError),
    #[error(transparent)]
    Assets(#[from] AssetsError),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("failed to list the resources of the API")]
    Discovery(#[from] kube::Error),
    #[error("`{program}` failed:\n{log}")]
    Program { program: String, log: String },
}

pub struct Sandbox {
    directory: Utf8PathBuf,
    guard: Child,
    commands: ChildStdin,
    /// The names of programs that have ended, with an exit code.
    ended: Lines<BufReader<ChildStdout>>,
}

impl Sandbox {
    /// Creates a directory that only root may read, in place of one that a power cut left.
    pub fn new(directory: &Utf8Path) -> Result<Self, SandboxError> {
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let mut command = Command::new("sh");
        command.args(["-c", GUARD, directory.as_str()]).stdin(Stdio::piped()).stdout(Stdio::piped());
        // Ctrl-C must not reach the guard before it has cleaned up.
        let mut guard = command.process_group(0).spawn()?;
        let (Some(commands), Some(output)) = (guard.stdin.take(), guard.stdout.take()) else {
            return Err(std::io::Error::from(std::io::ErrorKind::BrokenPipe).into());
        };
        let ended = BufReader::new(output).lines();
        Ok(Self { directory: directory.to_owned(), guard, commands, ended })
    }

    pub fn directory(&self) -> &Utf8Path {
        &self.directory
    }

    /// Checks the [`SNAPSHOT`], and starts etcd on a copy of its data. Returns the path of its socket.
    pub async fn start_etcd(&mut self, bundle: &Bundle, image: &str) -> Result<Utf8PathBuf, SandboxError> {
        for program in ["etcd", "etcdutl"] {
            self.install(bundle, image, program)?;
        }
        self.run(&["etcdutl", "snapshot", "restore", SNAPSHOT, "--data-dir=data"].map(str::to_owned)).await?;
        let socket = |flag: &str, name: &str| format!("--{flag}=unix://{name}");
        self.start(&[
            "etcd".to_owned(),
            "--data-dir=data".to_owned(),
            "--quota-backend-bytes=-1".to_owned(),
            socket("listen-client-urls", ETCD_SOCKET),
            socket("advertise-client-urls", ETCD_SOCKET),
            socket("listen-peer-urls", "peer:1"),
        ])
        .await?;
        let socket = self.directory.join(ETCD_SOCKET);
        self.wait_for("etcd", async || socket.exists()).await?;
        Ok(socket)
    }

    /// Starts the API server of `assets` after [`Self::start_etcd`]. Returns its URL and a client.
    pub async fn start_api_server(
        &mut self,
        bundle: &Bundle,
        assets: &Assets,
    ) -> Result<(String, kube::Client), SandboxError> {
        let hyperkube = self.install(bundle, &assets.cluster.images.kubernetes, "hyperkube")?;
        fs::rename(hyperkube, self.directory.join(KUBE_APISERVER))?;
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let program = api_server(assets, &self.directory, port)?;
        for (name, content) in &program.files {
            fs::write(self.directory.join(name), content)?;
        }
        self.start(&program.command).await?;

        let url = format!("https://127.0.0.1:{port}");
        let mut kubeconfig = Kubeconfig::from_yaml(&assets.kubeconfig()).map_err(ApiError::Kubeconfig)?;
        for cluster in kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
            cluster.server = Some(url.clone());
        }
        let client = api::connect(kubeconfig, None, false).await?;
        self.wait_for(KUBE_APISERVER, async || api::ready(&client).await.is_ok()).await?;
        Ok((url, client))
    }

    /// Copies a program of an image into the directory, and returns its path.
    pub fn install(&self, bundle: &Bundle, image: &str, program: &str) -> Result<Utf8PathBuf, SandboxError> {
        let (tag, path) = (image.split('@').next().unwrap_or(image), self.directory.join(program));
        bundle.extract_file(tag, &Utf8Path::new("/usr/local/bin").join(program), &path)?;
        Ok(path)
    }

    async fn wait_for(
        &mut self,
        program: &str,
        is_ready: impl AsyncFn() -> bool,
    ) -> Result<(), SandboxError> {
        let ready = async {
            while !is_ready().await {
                sleep(POLL).await;
            }
        };
        tokio::select! {
            ready = timeout(START, ready) => ready.map_err(|_| self.failed(program)),
            error = self.failure() => Err(error),
        }
    }

    /// Starts a program of the directory.
    async fn start(&mut self, command: &[String]) -> Result<(), SandboxError> {
        let program = &command[0];
        let words: Vec<_> = command.iter().map(|word| quoted(word)).collect();
        // Variables such as `ETCD_NAME` would change what it does.
        let line =
            format!("(env -i ./{} >{program}.log 2>&1 </dev/null; echo {program} $?) &\n", words.join(" "));
        Ok(self.commands.write_all(line.as_bytes()).await?)
    }

    /// Runs a program of the directory to its end.
    async fn run(&mut self, command: &[String]) -> Result<(), SandboxError> {
        self.start(command).await?;
        match self.ended.next_line().await? {
            Some(line) if line.ends_with(" 0") => Ok(()),
            _ => Err(self.failed(&command[0])),
        }
    }

    /// Waits until a program ends that should run.
    pub(crate) async fn failure(&mut self) -> SandboxError {
        match self.ended.next_line().await {
            Ok(line) => self.failed(line.unwrap_or_default().split(' ').next().unwrap_or_default()),
            Err(error) => error.into(),
        }
    }

    fn failed(&self, program: &str) -> SandboxError {
        let log = fs::read_to_string(self.directory.join(program).with_extension("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().rev().take(LINES).collect();
        let log = lines.into_iter().rev().collect::<Vec<_>>().join("\n");
        SandboxError::Program { program: program.to_owned(), log }
    }

    /// Ends the programs, and waits until the directory is gone.
    pub async fn remove(mut self) -> Result<(), SandboxError> {
        drop(self.commands);
        self.guard.wait().await?;
        Ok(())
    }
}

fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
