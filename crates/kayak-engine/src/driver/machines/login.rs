//! Starts kayak on a machine. The system's `ssh`, `docker` or `podman` provides a shell there, with all of the user's settings.

use std::io::{self, IsTerminal as _};
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kayak_core::config::Connect;
use kayak_core::pki::Secret;
use kayak_core::render::boot::single_quoted;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Join};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use super::engine::Container;
use super::protocol::printable;
use super::ssh;
use crate::api::programs::OWN_DIGEST;
use crate::driver::Cause;

const OWN_PROGRAM: &str = "/proc/self/exe";
/// How long a shell may take to answer if no person is asked, besides the user's own `ConnectTimeout`.
const TIMEOUT: Duration = Duration::from_secs(15);
/// How much longer a login may wait for a person at the terminal, who touches a security key or opens a link of Tailscale.
const APPROVAL_TIMEOUT: Duration = Duration::from_mins(2);
/// The timeout of sending and checking the program.
const SLOW_TIMEOUT: Duration = Duration::from_mins(5);
/// The password twice, the program, and "ready".
const MOST_REQUESTS: usize = 4;
/// How many lines of standard error explain a failure.
const ERROR_LINES: usize = 6;

/// Asks the user for the password of `sudo` on the named machine.
pub type AskPassword = fn(&str) -> Result<Secret, Cause>;

/// Held while the user is asked: the questions of several machines would mix.
static TERMINAL: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub(super) struct Login {
    pub(super) cluster: String,
    pub(super) machine: String,
    pub(super) connect: Connect,
    /// Whether this process runs on that machine, as root.
    pub(super) is_here: bool,
    pub(super) ask_password: AskPassword,
}

/// Standard output and input of kayak on the machine.
pub(super) type Pipes = Join<BufReader<ChildStdout>, ChildStdin>;

/// The last lines of standard error.
type Errors = Arc<Mutex<Vec<String>>>;

impl Login {
    pub(super) fn container(&self) -> Option<Container<'_>> {
        self.connect.is_engine().then_some(Container { engine: &self.connect, cluster: &self.cluster })
    }

    /// Returns a command that runs `sh` on the machine. The options are those of `ssh`; engines understand `-t`.
    fn shell(&self, options: &[&str]) -> Command {
        if let Some(container) = self.container() {
            let flags = if options.contains(&"-t") { "-it" } else { "-i" };
            return container.command(&["exec", flags, &container.name(), "sh"]);
        }
        if self.is_here {
            return Command::new("sh");
        }
        let mut ssh = Command::new("ssh");
        // The machine gets neither the user's agent nor ports.
        ssh.args(["-a", "-x", "-oClearAllForwardings=yes"]).args(options);
        ssh.args(&self.connect.arguments).arg("sh");
        ssh
    }

    /// Returns a command that runs `kayak machine ARGUMENTS` on the machine, with this process's terminal.
    pub(super) fn with_terminal(&self, arguments: &[String]) -> Command {
        let words: Vec<_> = arguments.iter().map(|word| single_quoted(word)).collect();
        let script = format!(
            "exec $([ \"$(id -u)\" = 0 ] || echo sudo) /var/lib/kayak/.cache/bin/{} --cluster {} machine {}",
            OWN_DIGEST.as_deref().unwrap_or_default(),
            self.cluster,
            words.join(" ")
        );
        let mut command = self.shell(&["-t", "-q"]);
        // `ssh` joins its arguments for another shell.
        let is_ssh = self.container().is_none() && !self.is_here;
        command.arg("-c").arg(if is_ssh { single_quoted(&script) } else { script });
        command
    }

    /// Starts `kayak machine serve`. Machines that need no answer of the user are tried at the same time.
    pub(super) async fn start(&self) -> Result<(Child, Pipes), Cause> {
        let needs_user = |error: &Cause| {
            ["Host key verification failed", "Permission denied ("]
                .iter()
                .any(|it| error.to_string().contains(it))
        };
        match self.start_with(&["-T", "-oBatchMode=yes"], None).await {
            Err(error) if self.container().is_none() && needs_user(&error) && can_ask() => {
                self.start_with(&["-T"], Some(TERMINAL.lock().await)).await
            }
            started => started,
        }
    }

    async fn start_with(
        &self,
        options: &[&str],
        terminal: Option<tokio::sync::MutexGuard<'_, ()>>,
    ) -> Result<(Child, Pipes), Cause> {
        let is_ssh = self.container().is_none() && !self.is_here;
        let configured = if is_ssh { ssh::connect_timeout(&self.connect.arguments).await } else { None };
        let default = configured.is_none().then_some(ssh::DEFAULT_CONNECT_TIMEOUT);
        let mut command = self.shell(&[options, default.as_slice()].concat());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child =
            command.spawn().map_err(|error| format!("failed to run `{}`: {error}", self.connect.program))?;
        let (Some(mut stdin), Some(stdout), Some(stderr)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err("the program has no pipes".into());
        };
        let (mut stdout, errors) = (BufReader::new(stdout), Errors::default());
        let collected = tokio::spawn(collect(stderr, self.machine.clone(), Arc::clone(&errors)));
        let greeted = async {
            stdin.write_all(self.script()?.as_bytes()).await?;
            let limit =
                if terminal.is_some() { Duration::MAX } else { TIMEOUT + configured.unwrap_or_default() };
            let approval = (is_ssh && io::stderr().is_terminal()).then_some(APPROVAL_TIMEOUT);
            self.await_login(request(&mut stdout), limit, approval, &errors).await?;
            drop(terminal);
            self.answer(&mut stdout, &mut stdin).await
        };
        match greeted.await {
            Ok(()) => Ok((child, tokio::io::join(stdout, stdin))),
            Err(error)
                if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe) =>
            {
                // A shared connection of `ssh` keeps the pipe open.
                let _open = timeout(Duration::from_secs(1), collected).await;
                let errors = errors.lock().unwrap_or_else(PoisonError::into_inner).join("\n");
                Err(if errors.is_empty() { "the connection ended".into() } else { errors.into() })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for `limit`, and for the time of an `approval` after saying so. What the login waits for is in its `errors`.
    async fn await_login<T>(
        &self,
        answer: impl Future<Output = io::Result<T>>,
        limit: Duration,
        approval: Option<Duration>,
        errors: &Errors,
    ) -> io::Result<T> {
        let printed = || {
            errors
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .iter()
                .flat_map(|line| ["\n", line])
                .collect::<String>()
        };
        let mut answer = std::pin::pin!(answer);
        if let Ok(answer) = timeout(limit, &mut answer).await {
            return answer;
        }
        if let Some(approval) = approval {
            tracing::warn!(
                "the login to machine `{}` waits; approve it if it needs a security key or a link{}",
                self.machine,
                printed()
            );
            if let Ok(answer) = timeout(approval, answer).await {
                return answer;
            }
        }
        let seconds = (limit + approval.unwrap_or_default()).as_secs();
        Err(io::Error::other(format!("no answer within {seconds} s{}", printed())))
    }

    fn script(&self) -> io::Result<String> {
        let digest = OWN_DIGEST.as_deref().ok_or_else(|| io::Error::other("failed to read this program"))?;
        let (size, architecture) = (fs_err::metadata(OWN_PROGRAM)?.len(), std::env::consts::ARCH);
        let variables =
            format!("digest={digest} size={size} architecture={architecture} cluster={}", self.cluster);
        let start = single_quoted(&format!("{variables}\n{}", include_str!("start.sh")));
        Ok(format!("script={start}\n{}", include_str!("become_root.sh")))
    }

    /// Sends what the scripts ask for, until kayak runs.
    async fn answer(&self, stdout: &mut BufReader<ChildStdout>, stdin: &mut ChildStdin) -> io::Result<()> {
        let mut password = None;
        // Only another user than root needs sudo.
        let may_ask = self.container().is_none() && !self.connect.arguments.iter().any(|it| it == "-lroot");
        for _ in 0..MOST_REQUESTS {
            match within(SLOW_TIMEOUT, request(stdout)).await?.as_str() {
                "ready" => return Ok(()),
                "program" => {
                    let mut program =
                        BufReader::with_capacity(1 << 20, fs_err::tokio::File::open(OWN_PROGRAM).await?);
                    within(SLOW_TIMEOUT, tokio::io::copy_buf(&mut program, stdin)).await?;
                }
                "password" if may_ask => {
                    let known = match password.take() {
                        Some(known) => known,
                        None => self.password().await?,
                    };
                    stdin.write_all(format!("{}\n", password.insert(known).expose()).as_bytes()).await?;
                }
                _ => break,
            }
        }
        Err(io::Error::other("the machine's shell asks for something unexpected"))
    }

    async fn password(&self) -> io::Result<Secret> {
        let (_terminal, ask, machine) = (TERMINAL.lock().await, self.ask_password, self.machine.clone());
        tokio::task::spawn_blocking(move || ask(&machine)).await?.map_err(io::Error::other)
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work)
        .await
        .map_err(|_| io::Error::other(format!("no answer within {} s", limit.as_secs())))?
}

fn can_ask() -> bool {
    io::stderr().is_terminal() || std::env::var_os("SSH_ASKPASS").is_some()
}

/// Returns the next request of the scripts. Skips what the user's startup files print.
async fn request(stdout: &mut BufReader<ChildStdout>) -> io::Result<String> {
    loop {
        let mut line = Vec::new();
        if (&mut *stdout).take(4096).read_until(b'\n', &mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some((_, request)) = String::from_utf8_lossy(&line).trim_end().rsplit_once("kayak: ") {
            return Ok(request.to_owned());
        }
    }
}

async fn collect(stderr: ChildStderr, machine: String, errors: Errors) {
    let (mut stderr, mut bytes) = (BufReader::new(stderr), Vec::new());
    while let Ok(1..) = (&mut stderr).take(4096).read_until(b'\n', &mut bytes).await {
        let line = printable(String::from_utf8_lossy(&std::mem::take(&mut bytes)).trim());
        if let Some((_, warning)) = line.split_once(" WARN ") {
            tracing::warn!("machine `{machine}`: {warning}");
        } else {
            tracing::info!("machine `{machine}`: {line}");
        }
        let mut errors = errors.lock().unwrap_or_else(PoisonError::into_inner);
        errors.push(line);
        if errors.len() > ERROR_LINES {
            errors.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn login_waits_for_approval_at_a_terminal_and_shows_its_link_otherwise() {
        let (cluster, machine, connect) = ("home".into(), "attic".into(), "ssh://attic".parse().unwrap());
        let login =
            Login { cluster, machine, connect, is_here: false, ask_password: |_| Err("unused".into()) };
        let errors = Arc::new(Mutex::new(vec!["visit https://login.example".to_owned()]));
        let approved = async || {
            tokio::time::sleep(Duration::from_mins(1)).await;
            Ok(())
        };
        login.await_login(approved(), TIMEOUT, Some(APPROVAL_TIMEOUT), &errors).await.unwrap();
        let error = login.await_login(approved(), TIMEOUT, None, &errors).await.unwrap_err();
        assert!(error.to_string().ends_with(" s\nvisit https://login.example"), "{error}");
    }
}
