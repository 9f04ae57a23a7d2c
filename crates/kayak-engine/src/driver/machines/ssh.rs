//! The user's own settings of `ssh`.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

/// Without a limit, every command would wait for minutes on a machine that is off.
pub(super) const DEFAULT_CONNECT_TIMEOUT: &str = "-oConnectTimeout=5";
/// `Match exec` and `CanonicalizeHostname` may hang.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the `ConnectTimeout` that the user has configured for a host: an option on the command line would override it. If
/// `ssh` fails, the login reports why.
pub(super) async fn connect_timeout(arguments: &[String]) -> Option<Duration> {
    let mut ssh = Command::new("ssh");
    ssh.arg("-G").args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let settings = tokio::time::timeout(TIMEOUT, ssh.output()).await.ok()?.ok()?.stdout;
    let seconds: u32 = String::from_utf8_lossy(&settings)
        .lines()
        .find_map(|line| line.strip_prefix("connecttimeout ")?.parse().ok())?;
    Some(Duration::from_secs(seconds.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connect_timeout_is_that_of_the_host_in_the_users_file() {
        let config = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&config, "Host slow\n  ConnectTimeout 2m\n").unwrap();
        let of = async |host: &str| {
            connect_timeout(&[format!("-F{}", config.path().display()), host.into()]).await
        };
        assert_eq!((of("slow").await, of("other").await), (Some(Duration::from_mins(2)), None));
    }
}
