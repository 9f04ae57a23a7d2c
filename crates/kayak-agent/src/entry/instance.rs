//! The entry point of a control-plane container: fills in the instance's address, waits for a dependency, and executes
//! the component.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use kayak_core::base::chain::chain;
use kayak_core::node::FRONTEND_HOLDS;
use kayak_core::node::instance::{PLACEHOLDER, POD_UID, address};
use signal_hook::consts::SIGTERM;

use crate::client::http_client;
use crate::client::tls::{Identity, TlsClient, TlsError};
pub use crate::system::exec::ExecError;
use crate::system::exec::exec;

const RETRY: Duration = Duration::from_millis(100);
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// Longer than a load balancer holds the request.
const TIMEOUT: Duration = FRONTEND_HOLDS.saturating_add(Duration::from_secs(2));

#[derive(Debug, Clone)]
pub struct Options {
    pub wait: Option<Dependency>,
    /// `FLAG=CONTENT`: the flag of the command gets a file with this content.
    pub file: Option<String>,
    /// Program and arguments. The instance's address replaces [`PLACEHOLDER`].
    pub command: Vec<String>,
}

/// A server without which the component cannot start: its etcd member, or an API server.
#[derive(Debug, Clone)]
pub struct Dependency {
    /// An HTTPS URL with port and path that answers 200 when the server is ready.
    pub url: String,
    pub ca: PathBuf,
    pub identity: Option<Identity>,
}

#[derive(Debug, thiserror::Error)]
#[error("failed to read the environment variable `{POD_UID}`")]
pub struct AddressError(#[source] std::env::VarError);

#[derive(Debug, thiserror::Error)]
pub enum InstanceError {
    #[error("failed to find the instance's address")]
    Address(#[source] AddressError),
    #[error("`{0}` is not a URL like `https://127.0.0.1:2379/readyz`")]
    Url(String),
    #[error("failed to listen to signals")]
    Signals(#[source] std::io::Error),
    #[error(transparent)]
    Tls(TlsError),
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error(transparent)]
    Exec(ExecError),
}

/// Replaces this process by the component; returns only if that fails.
pub async fn run(options: Options) -> Result<Infallible, InstanceError> {
    let own = own_address().map_err(InstanceError::Address)?;
    if let Some(dependency) = options.wait {
        wait_for(dependency).await?;
    }
    let mut command = fill_in(&options.command, own);
    if let Some((flag, content)) = options.file.as_deref().and_then(|file| file.split_once('=')) {
        // The only directory that the container can write.
        let path = format!("/dev/shm/{flag}");
        fs_err::write(&path, content)?;
        command.retain(|argument| !argument.starts_with(&format!("--{flag}=")));
        command.push(format!("--{flag}={path}"));
    }
    Err(InstanceError::Exec(exec(&command)))
}

/// Returns the address of the instance that this process belongs to.
pub(crate) fn own_address() -> Result<Ipv4Addr, AddressError> {
    let uid = std::env::var(POD_UID).map_err(AddressError)?;
    Ok(address(&uid))
}

fn fill_in(command: &[String], address: Ipv4Addr) -> Vec<String> {
    let address = address.to_string();
    command.iter().map(|argument| argument.replace(PLACEHOLDER, &address)).collect()
}

/// Waits without a limit: a component that starts too early exits, and after some restarts the kubelet's backoff is
/// longer than the dependency needs.
async fn wait_for(dependency: Dependency) -> Result<(), InstanceError> {
    let Dependency { url, ca, identity } = dependency;
    let (host, address, path) = parse(&url).ok_or_else(|| InstanceError::Url(url.clone()))?;
    let tls = TlsClient::new(host, ca, identity).map_err(InstanceError::Tls)?;
    // Fails at once if the files cannot be used.
    tls.connector().map_err(InstanceError::Tls)?;
    // The first process of a container ignores signals without a handler, and would be killed only after the pod's
    // grace period. The component does not inherit the handler.
    let always = Arc::new(AtomicBool::new(true));
    signal_hook::flag::register_conditional_shutdown(SIGTERM, 0, always).map_err(InstanceError::Signals)?;
    let mut reported = Instant::now();
    loop {
        let reason = match http_client::get(address, Some(&tls), path, TIMEOUT).await {
            Ok(answer) if answer.status == 200 => return Ok(()),
            Ok(answer) => format!("it answers {}: {}", answer.status, answer.body.trim()),
            Err(error) => chain(&error),
        };
        if reported.elapsed() >= REPORT_EVERY {
            tracing::warn!("waiting for {url}: {reason}");
            reported = Instant::now();
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Returns host, address and path.
fn parse(url: &str) -> Option<(&str, SocketAddr, &str)> {
    let rest = url.strip_prefix("https://")?;
    let (authority, path) = rest.split_at(rest.find('/')?);
    let (host, _) = authority.rsplit_once(':')?;
    let address = *kayak_resolver::resolve_with_port_blocking(authority).ok()?.first()?;
    Some((host.trim_matches(['[', ']']), address, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_is_replaced_wherever_it_is() {
        let command = ["prog", "--bind=$(INSTANCE_IP)", "--url=https://$(INSTANCE_IP):1/x"];
        let command = command.map(str::to_owned);
        assert_eq!(
            fill_in(&command, Ipv4Addr::new(127, 64, 0, 9)),
            ["prog", "--bind=127.64.0.9", "--url=https://127.64.0.9:1/x"]
        );
    }

    #[test]
    fn url_needs_https_port_and_path() {
        let address = "127.0.0.1:2379".parse().unwrap();
        assert_eq!(parse("https://127.0.0.1:2379/health"), Some(("127.0.0.1", address, "/health")));
        assert_eq!(parse("https://[::1]:2379/health").unwrap().0, "::1");
        assert_eq!(parse("http://127.0.0.1:2379/health"), None);
        assert_eq!(parse("https://127.0.0.1:2379"), None);
        assert_eq!(parse("https://127.0.0.1/health"), None);
    }

    /// Runs this test again in another process, which waits for a closed port and receives SIGTERM.
    #[tokio::test]
    async fn waiting_instance_ends_at_once_on_sigterm() {
        const CA: &str = "KAYAK_TEST_WAIT_CA";
        if let Some(ca) = std::env::var_os(CA) {
            let url = "https://127.0.0.1:1/health".into();
            wait_for(Dependency { url, ca: ca.into(), identity: None }).await.unwrap();
            return;
        }
        let ca = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&ca, crate::testing::authority().pem()).unwrap();
        let mut waiting = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "entry::instance::tests::waiting_instance_ends_at_once_on_sigterm"])
            .env(CA, ca.path())
            .stdout(std::process::Stdio::null())
            .spawn()
            .unwrap();
        let pid = rustix::process::Pid::from_child(&waiting);
        let has_handler = || {
            let status = std::fs::read_to_string(format!("/proc/{}/status", waiting.id())).unwrap();
            let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap().trim();
            u64::from_str_radix(caught, 16).unwrap() & (1 << (SIGTERM - 1)) != 0
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        while !has_handler() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        assert_eq!(waiting.wait().unwrap().code(), Some(0), "it did not handle the signal");
    }
}
