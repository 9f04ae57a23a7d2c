//! Checks the health of one backend again and again.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use kayak_core::base::chain::chain;
use kayak_core::node::instance::failed_checks;
use kayak_system::pace;
use tokio::time::{Instant as Deadline, timeout_at};

use super::health::{CheckPolicy, CheckResult, Established, Health};
use super::pool::Pool;
use crate::client::http_client::{self, Connection, HttpError, Response};
use crate::client::runtime;
use crate::client::tls::TlsClient;
use crate::system::starvation::{self, Activity};

/// The timeout for a new connection to a frontend when the old one leads to an instance that shuts down. Clients are
/// sent there meanwhile.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(400);
/// The timeout of the last check before a restart. A busy machine answers late.
const LAST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a check waits for an instance of this node that is busy, unless another controller is ready. Meanwhile the instance keeps
/// its clients: their new handshakes and lists would only give it more to do.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
/// Checks of a slow instance that is not ready take at most a fifth of the time, with pauses up to this length. A ready instance is
/// always checked at the usual interval, which is shorter than its delay at a shutdown.
const LONGEST_PAUSE: Duration = Duration::from_secs(3);
/// Checks that a restart does not repair.
const DEPENDENCIES: &str = "exclude=etcd&exclude=etcd-readiness";
/// The time between SIGTERM and SIGKILL for an instance that hangs.
const GRACE: Duration = Duration::from_secs(10);
/// The check that an API server fails while it shuts down (`pkg/server/healthz/healthz.go`).
const SHUTDOWN: &str = "shutdown";

/// How the backends of one component are asked.
pub(super) struct Prober {
    pub(super) component: String,
    pub(super) tls: TlsClient,
    pub(super) path: String,
}

/// Checks the backend until the task is aborted.
pub(super) async fn run(
    prober: Arc<Prober>,
    pool: Pool,
    id: String,
    address: SocketAddr,
    policy: CheckPolicy,
) {
    let mut health = Health::new(policy);
    let (mut connection, mut last_ready) = (None, Instant::now());
    let (mut ready, mut timeout, mut established) = (false, policy.timeout, Established::Keep);
    let (is_local, mut activity) = (!policy.is_frontend, Activity::default());
    loop {
        let started = Instant::now();
        activity.mark();
        let result = {
            let longest = if is_local { pace::scaled(BUSY_TIMEOUT) } else { timeout };
            let check = Check { address, is_frontend: policy.is_frontend, ready, timeout: longest };
            let check = prober.check(&check, &mut connection);
            tokio::pin!(check);
            let mut last_work = Deadline::now();
            loop {
                match tokio::time::timeout(policy.slow_after, &mut check).await {
                    Ok(result) => break result,
                    Err(_)
                        if is_local
                            && !pool.has_ready_remote()
                            && activity.has_worked(&prober.component, &id) =>
                    {
                        last_work = Deadline::now();
                        if pool.has_other_ready(&id) {
                            pool.set_ready(&id, Some(&no_answer_within(policy.slow_after)));
                        }
                    }
                    Err(_) if is_local && last_work.elapsed() >= timeout => {
                        break CheckResult::NoAnswer(no_answer_within(timeout));
                    }
                    Err(_) if ready => pool.set_ready(&id, Some(&no_answer_within(policy.slow_after))),
                    // Another backend may have become ready during this long check.
                    Err(_) if established == Established::Move => pool.move_connections(&id),
                    Err(_) => {}
                }
            }
        };
        let is_starting = matches!(result, CheckResult::NotReady(_) | CheckResult::Failing(_));
        let rest =
            if is_local && is_starting { (4 * started.elapsed()).min(LONGEST_PAUSE) } else { Duration::ZERO };
        // Busy time does not count as time without an answer.
        let silent_since =
            Instant::now().checked_sub(timeout).filter(|_| is_local).map_or(started, |it| it.max(started));
        let verdict = health.judge(result, silent_since, Instant::now());
        pool.set_ready(&id, verdict.reason.as_deref());
        match verdict.established {
            Established::Keep => {}
            Established::Move => pool.move_connections(&id),
            Established::Close => pool.close_connections(&id),
        }
        if verdict.reason.is_none() {
            last_ready = Instant::now();
        }
        if verdict.may_hang && !prober.is_starved(&id, last_ready).await && prober.hangs(address).await {
            prober.restart(&id).await;
            (health, last_ready) = (Health::new(policy), Instant::now());
        }
        (ready, timeout, established) = (verdict.reason.is_none(), verdict.timeout, verdict.established);
        tokio::time::sleep(verdict.pause.max(rest)).await;
    }
}

fn no_answer_within(timeout: Duration) -> String {
    format!("it does not answer within {timeout:?}")
}

struct Check {
    address: SocketAddr,
    is_frontend: bool,
    /// The result of the last check.
    ready: bool,
    timeout: Duration,
}

impl Prober {
    /// Checks once. Uses the `kept` connection if there is one, and leaves one for the next check.
    async fn check(&self, check: &Check, kept: &mut Option<Connection>) -> CheckResult {
        let mut deadline = Deadline::now() + check.timeout;
        let mut unready = None;
        if let Some(connection) = kept.take() {
            match timeout_at(deadline, self.get(connection)).await {
                Ok(Ok((result, connection))) if result == CheckResult::Ready || !check.is_frontend => {
                    *kept = Some(connection);
                    return result;
                }
                // The instance at the end of this connection is not ready, but another one behind the frontend may be.
                Ok(Ok(answered)) => unready = Some(answered),
                // Servers close idle connections.
                Ok(Err(_)) => {}
                Err(_) => return CheckResult::NoAnswer(no_answer_within(check.timeout)),
            }
        }
        if check.ready && unready.is_some() {
            deadline = deadline.min(Deadline::now() + SUCCESSOR_TIMEOUT);
        }
        let connect = async { self.get(Connection::open(check.address, Some(&self.tls)).await?).await };
        let (result, connection) = match (timeout_at(deadline, connect).await, unready) {
            (Ok(Ok((CheckResult::Ready, connection))), _) => (CheckResult::Ready, connection),
            // The frontend has no other instance. This one still answers, so its connections stay.
            (_, Some(unready)) => unready,
            (Ok(Ok(answered)), None) => answered,
            (Ok(Err(error)), None) => return failed(&error),
            (Err(_), None) => return CheckResult::NoAnswer(no_answer_within(check.timeout)),
        };
        *kept = Some(connection);
        result
    }

    async fn is_starved(&self, pod_uid: &str, last_ready: Instant) -> bool {
        let Some(pid) = starvation::instance_process(&self.component, pod_uid) else { return false };
        let is_starved = starvation::is_starved(pid, last_ready).await;
        if is_starved {
            tracing::warn!(
                component = self.component,
                pod_uid,
                "the instance is not ready: it lacks CPU time"
            );
        }
        is_starved
    }

    /// Whether an instance that may hang does.
    async fn hangs(&self, address: SocketAddr) -> bool {
        let path = format!("{}?{DEPENDENCIES}", self.path);
        match http_client::get(address, Some(&self.tls), &path, LAST_TIMEOUT).await {
            Ok(answer) => matches!(self.judge(&answer), CheckResult::Failing(_)),
            Err(error) => matches!(failed(&error), CheckResult::NoAnswer(_)),
        }
    }

    async fn restart(&self, pod_uid: &str) {
        let component = &self.component;
        tracing::warn!(component, pod_uid, "restarting an instance that hangs");
        if let Err(error) = runtime::stop(pod_uid, component, GRACE).await {
            tracing::warn!(component, pod_uid, "failed to stop the instance: {}", chain(&error));
        }
    }

    async fn get(&self, mut connection: Connection) -> Result<(CheckResult, Connection), HttpError> {
        let response = connection.get(&self.path).await?;
        Ok((self.judge(&response), connection))
    }

    fn judge(&self, Response { status, body }: &Response) -> CheckResult {
        let reason = format!("it answers {status} to `{}`", self.path);
        match *status {
            StatusCode::OK => CheckResult::Ready,
            // A starting API server forbids checks until it has written its ClusterRoles. If they were deleted, it writes
            // them again after a restart.
            StatusCode::FORBIDDEN => CheckResult::Failing(reason),
            _ => unready(&reason, body),
        }
    }
}

/// An API server that shuts down refuses connections, and finishes its requests for up to a minute
/// (`http.Server.Shutdown`). So a refused connection does not count as no answer.
fn failed(error: &HttpError) -> CheckResult {
    match error {
        HttpError::Connect { source, .. } if source.kind() == ErrorKind::ConnectionRefused => {
            CheckResult::NotReady(chain(error))
        }
        error => CheckResult::NoAnswer(chain(error)),
    }
}

/// Judges by the failed checks that an API server lists in its response.
fn unready(reason: &str, body: &str) -> CheckResult {
    let failed = failed_checks(body);
    if failed.is_empty() {
        return CheckResult::NotReady(reason.to_owned());
    }
    let reason = format!("{reason}: {}", failed.join(", "));
    if failed.contains(&SHUTDOWN) { CheckResult::NotReady(reason) } else { CheckResult::Failing(reason) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_that_shuts_down_is_not_failing() {
        let body = "[+]ping ok\n[-]etcd failed: reason withheld\n[-]informer-sync failed\nx";
        assert_eq!(unready("500", body), CheckResult::Failing("500: etcd, informer-sync".into()));
        let body = "[-]etcd failed: reason withheld\n[-]shutdown failed: reason withheld\n";
        assert_eq!(unready("500", body), CheckResult::NotReady("500: etcd, shutdown".into()));
        assert_eq!(unready("503", "starting"), CheckResult::NotReady("503".into()));
    }
}
