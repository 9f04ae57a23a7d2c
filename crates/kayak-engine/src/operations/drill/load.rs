//! The clients of a drill: one writes numbered objects, one reads. No acknowledged object may be lost, and pauses between
//! answers measure the effect of the fault.

use std::collections::BTreeSet;
use std::pin::pin;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures::future::{self, Either};
use futures::stream::{FuturesUnordered, StreamExt as _};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kayak_core::base::chain::chain;
use kube::api::{Api, DeleteParams, ListParams, ObjectMeta, PostParams};
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::api::{self, ApiError};

/// The label of written objects. The next drill deletes those that an interrupted one has left.
const LABEL: &str = "kayak/drill";
const NAMESPACE: &str = "kube-system";
/// Between an answer and the next request.
const PAUSE: Duration = Duration::from_millis(100);
/// How long one controller may take before the next one is asked, too.
const HEDGE: Duration = Duration::from_millis(250);
/// How long a request to all controllers may take.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the API may take to list and delete the written objects.
const CLEANUP: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("failed to start the clients")]
    Start(#[source] std::io::Error),
    #[error("the API rejects the clients: {0}")]
    Refused(String),
    #[error("the clients have ended")]
    Ended,
}

/// The times at which a client was answered.
#[derive(Debug, Clone, Default)]
pub struct Answers(Vec<Instant>);

/// How a client noticed a fault, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Interruption {
    /// The longest time without an answer.
    pub gap: f64,
    /// The time from the fault to the end of the last noticeable gap; `None` if that has not ended, 0 if there was none.
    pub again: Option<f64>,
}

const NOTICEABLE: Duration = Duration::from_secs(1);

impl Answers {
    pub fn interruption(&self, fault: Instant, end: Instant) -> Interruption {
        let to = self.0.iter().skip(1).copied().chain([end]);
        let gaps: Vec<_> = self.0.iter().copied().zip(to).filter(|(_, to)| *to >= fault).collect();
        let length = |&(from, to): &(Instant, Instant)| to - from;
        let again = match gaps.iter().rposition(|gap| length(gap) >= NOTICEABLE) {
            None if gaps.is_empty() => None,
            None => Some(Duration::ZERO),
            Some(at) if at + 1 == gaps.len() => None,
            Some(at) => Some(gaps[at].1 - fault),
        };
        Interruption {
            gap: gaps.iter().map(length).max().unwrap_or_default().as_secs_f64(),
            again: again.map(|again| again.as_secs_f64()),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Measured {
    pub writes: Answers,
    pub reads: Answers,
    /// How many written objects were acknowledged.
    pub acknowledged: usize,
    /// Acknowledged objects that do not exist, or why that is unknown.
    pub lost: Result<Vec<String>, String>,
}

/// The answered writes and reads so far.
type Count = (usize, usize);

/// The running clients. They have their own thread, so that nothing else slows them down.
pub struct Load {
    running: watch::Sender<bool>,
    count: watch::Receiver<Count>,
    thread: JoinHandle<Result<Measured, LoadError>>,
}

impl Load {
    /// Starts the clients with an administrator's kubeconfig.
    pub fn start(kubeconfig: String) -> Result<Self, LoadError> {
        let (running, until) = watch::channel(true);
        let (report, count) = watch::channel((0, 0));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(LoadError::Start)?;
        let work = move || runtime.block_on(run(&kubeconfig, until, &report));
        let thread = std::thread::Builder::new().name("clients".into()).spawn(work);
        Ok(Self { running, count, thread: thread.map_err(LoadError::Start)? })
    }

    /// Waits until both clients get an answer to a new request.
    pub async fn is_answered(&self) -> Result<(), LoadError> {
        let mut count = self.count.clone();
        let (writes, reads) = *count.borrow();
        // The next answer may be to an old request.
        let answered = |now: &Count| now.0 > writes + 1 && now.1 > reads + 1;
        count.wait_for(answered).await.map(drop).map_err(|_| LoadError::Ended)
    }

    /// Stops the clients, looks for the acknowledged objects, and deletes them.
    pub fn stop(self) -> Result<Measured, LoadError> {
        // Fails if the clients have ended; then the thread returns the reason.
        let _ = self.running.send(false);
        self.thread.join().unwrap_or(Err(LoadError::Ended))
    }
}

async fn run(
    kubeconfig: &str,
    mut running: watch::Receiver<bool>,
    report: &watch::Sender<Count>,
) -> Result<Measured, LoadError> {
    let servers = Servers(api::clients(kubeconfig).await?);
    servers.any(0, CLEANUP, clear).await.map_err(LoadError::Refused)?;
    let (mut written, mut was_read) = (Answers::default(), Answers::default());
    let mut names = Vec::new();
    {
        let writes = write(&servers, &mut written, &mut names, report);
        let reads = read(&servers, &mut was_read, report);
        let both = pin!(future::join(writes, reads));
        let end = pin!(running.wait_for(|running| !running));
        match future::select(both, end).await {
            Either::Left(((never, _), _)) => match never {},
            Either::Right(_) => {}
        }
    }
    let acknowledged = names.len();
    let all = timeout(CLEANUP, async {
        loop {
            match servers.any(0, TIMEOUT, list).await {
                Ok((_, there)) => return there,
                Err(reason) => tracing::debug!("failed to list the written objects: {reason}"),
            }
            sleep(PAUSE).await;
        }
    });
    let lost = match all.await {
        Ok(there) => Ok(names.into_iter().filter(|name| !there.contains(name)).collect()),
        Err(_) => Err(format!("the API did not list the objects within {} s", CLEANUP.as_secs())),
    };
    if let Err(reason) = servers.any(0, CLEANUP, clear).await {
        tracing::warn!("the next drill deletes the written objects, since this one failed to: {reason}");
    }
    Ok(Measured { writes: written, reads: was_read, acknowledged, lost })
}

enum Never {}

async fn write(
    servers: &Servers,
    answered: &mut Answers,
    names: &mut Vec<String>,
    report: &watch::Sender<Count>,
) -> Never {
    let mut last = 0;
    loop {
        let name = format!("kayak-drill-{:06}", names.len() + 1);
        match servers.any(last, TIMEOUT, |client| create(client, name.clone())).await {
            Ok((server, ())) => {
                last = server;
                answered.0.push(Instant::now());
                names.push(name);
                report.send_modify(|count| count.0 += 1);
            }
            Err(reason) => tracing::debug!("`{name}` was not written: {reason}"),
        }
        sleep(PAUSE).await;
    }
}

async fn read(servers: &Servers, answered: &mut Answers, report: &watch::Sender<Count>) -> Never {
    let mut last = 0;
    loop {
        match servers.any(last, TIMEOUT, get).await {
            Ok((server, ())) => {
                last = server;
                answered.0.push(Instant::now());
                report.send_modify(|count| count.1 += 1);
            }
            Err(reason) => tracing::debug!("nothing was read: {reason}"),
        }
        sleep(PAUSE).await;
    }
}

/// A client for each controller.
struct Servers(Vec<kube::Client>);

impl Servers {
    /// Asks one controller, after [`HEDGE`] also the next one, and so on. Returns the first success and its controller.
    async fn any<T, A>(
        &self,
        first: usize,
        timeout: Duration,
        ask: impl Fn(kube::Client) -> A,
    ) -> Result<(usize, T), String>
    where
        A: Future<Output = Result<T, kube::Error>>,
    {
        let order = (0..self.0.len()).map(|at| (first + at) % self.0.len());
        let ask = &ask;
        let attempts = order.enumerate().map(|(turn, at)| async move {
            sleep(HEDGE * u32::try_from(turn).unwrap_or(u32::MAX)).await;
            ask(self.0[at].clone()).await.map(|answer| (at, answer))
        });
        let mut attempts: FuturesUnordered<_> = attempts.collect();
        let answer = async {
            let mut reason = String::from("there is no controller");
            while let Some(answer) = attempts.next().await {
                match answer {
                    Ok(answer) => return Ok(answer),
                    Err(error) => reason = chain(&error),
                }
            }
            Err(reason)
        };
        match tokio::time::timeout(timeout, answer).await {
            Ok(answer) => answer,
            Err(_) => Err(format!("no controller answered within {} s", timeout.as_secs())),
        }
    }
}

fn objects(client: kube::Client) -> Api<ConfigMap> {
    Api::namespaced(client, NAMESPACE)
}

async fn create(client: kube::Client, name: String) -> Result<(), kube::Error> {
    let metadata = ObjectMeta {
        name: Some(name),
        labels: Some([(LABEL.to_owned(), "written".to_owned())].into()),
        ..ObjectMeta::default()
    };
    let object = ConfigMap { metadata, ..ConfigMap::default() };
    match objects(client).create(&PostParams::default(), &object).await {
        Ok(_) => Ok(()),
        // An earlier attempt was not answered, but succeeded.
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        Err(error) => Err(error),
    }
}

/// Reads an object, for which the API server needs etcd's majority.
async fn get(client: kube::Client) -> Result<(), kube::Error> {
    Api::<Namespace>::all(client).get(NAMESPACE).await.map(drop)
}

async fn list(client: kube::Client) -> Result<BTreeSet<String>, kube::Error> {
    let list = objects(client).list_metadata(&ListParams::default().labels(LABEL)).await?;
    Ok(list.items.into_iter().filter_map(|object| object.metadata.name).collect())
}

async fn clear(client: kube::Client) -> Result<(), kube::Error> {
    let all = ListParams::default().labels(LABEL);
    objects(client).delete_collection(&DeleteParams::default(), &all).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interruptions_are_gaps_between_answers() {
        let start = Instant::now();
        let at = |millis: u64| start + Duration::from_millis(millis);
        let answers = |millis: &[u64]| Answers(millis.iter().map(|&millis| at(millis)).collect());
        let short = answers(&[0, 5000, 5100, 5700, 5800]).interruption(at(5050), at(5900));
        assert_eq!(
            short,
            Interruption { gap: 0.6, again: Some(0.0) },
            "the gap before the fault does not count"
        );
        let twice = answers(&[0, 100, 2600, 2700, 4200, 4300]).interruption(at(200), at(4300));
        assert_eq!(twice, Interruption { gap: 2.5, again: Some(4.0) });
        let endless = answers(&[0, 100]).interruption(at(200), at(9100));
        assert_eq!(endless, Interruption { gap: 9.0, again: None });
    }
}
