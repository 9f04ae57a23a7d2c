//! Restarts the crashed containers of kayak's own pods within seconds.
//!
//! The kubelet has one back-off for all pods, which grows to 5 minutes. That suits applications, but the control plane must return
//! as soon as the cause of its crash is gone. The kubelet backs off only while the runtime has an exited container, so the agent
//! removes those. It also stops the pod's sandbox: the kubelet reacts to that at once, but not to a removal.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::node::shutdown::is_kayaks;
use kayak_core::object::MANAGED_BY;
use kayak_cri::v1::{
    Container, ContainerFilter, ContainerState, ContainerStatusRequest, PodSandbox, PodSandboxState,
    RemoveContainerRequest, StopPodSandboxRequest,
};
use kayak_cri::{POD_NAME, POD_NAMESPACE, POD_UID, RuntimeClient};
use kayak_system::pace;
use tokio::time::{Instant, sleep};

use crate::client::runtime::{self, RuntimeError};
use crate::system::files;

const POLL: Duration = Duration::from_secs(1);
/// Meanwhile the kubelet reports the crash, and the container's log can be read. Noticing and restarting add 1 to 2 s.
const PAUSE: Duration = Duration::from_millis(3500);

/// A pod whose newest container has ended.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Crashed {
    name: String,
    sandbox: String,
    /// All of them have exited. The newest is the last.
    containers: Vec<String>,
}

pub(crate) async fn run() {
    loop {
        let Err(error) = follow().await;
        // The supervisor reports a runtime that is down.
        tracing::debug!("failed to look for crashed containers: {}", chain(&error));
        sleep(pace::scaled(POLL)).await;
    }
}

async fn follow() -> Result<std::convert::Infallible, RuntimeError> {
    let mut runtime = runtime::connect().await?;
    let mut since = BTreeMap::new();
    loop {
        let label_selector = [(POD_NAMESPACE.to_owned(), "kube-system".to_owned())].into();
        let containers =
            runtime::containers(&mut runtime, ContainerFilter { label_selector, ..Default::default() })
                .await?;
        let crashed = crashed(&runtime::sandboxes(&mut runtime).await?, containers);
        let key = |pod: &Crashed| (pod.sandbox.clone(), pod.containers.last().cloned());
        since.retain(|known, _| crashed.iter().any(|pod| key(pod) == *known));
        for pod in crashed {
            if since.entry(key(&pod)).or_insert_with(Instant::now).elapsed() >= pace::scaled(PAUSE) {
                restart(&mut runtime, pod).await?;
            }
        }
        sleep(pace::scaled(POLL)).await;
    }
}

/// Finds kayak's pods that the kubelet may be holding back. Each has one container, whose first restart is not delayed.
fn crashed(sandboxes: &[PodSandbox], mut containers: Vec<Container>) -> Vec<Crashed> {
    containers.sort_by_key(|container| container.created_at);
    let of_sandbox = |sandbox: &PodSandbox| {
        let label = |name: &str| sandbox.labels.get(name);
        if sandbox.state() != PodSandboxState::SandboxReady
            || !is_kayaks(label(POD_NAMESPACE)?, label(MANAGED_BY))
        {
            return None;
        }
        let own: Vec<_> = containers.iter().filter(|it| it.labels.get(POD_UID) == label(POD_UID)).collect();
        let was_restarted = own.last()?.metadata.as_ref()?.attempt > 0;
        (was_restarted && own.iter().all(|it| it.state() == ContainerState::ContainerExited)).then(|| {
            Crashed {
                name: label(POD_NAME).cloned().unwrap_or_default(),
                sandbox: sandbox.id.clone(),
                containers: own.iter().map(|it| it.id.clone()).collect(),
            }
        })
    };
    sandboxes.iter().filter_map(of_sandbox).collect()
}

async fn restart(runtime: &mut RuntimeClient, pod: Crashed) -> Result<(), RuntimeError> {
    tracing::info!(pod = pod.name, "restarting the pod without the kubelet's back-off");
    let mut log = String::new();
    for container_id in pod.containers {
        let status = runtime
            .container_status(ContainerStatusRequest { container_id: container_id.clone(), verbose: false });
        let status = status.await.map_err(RuntimeError::failed_to("get a container's status"))?;
        log = status.into_inner().status.unwrap_or_default().log_path;
        let removed = runtime.remove_container(RemoveContainerRequest { container_id }).await;
        removed.map_err(RuntimeError::failed_to("remove a container"))?;
    }
    let stopped = runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: pod.sandbox }).await;
    stopped.map_err(RuntimeError::failed_to("stop a pod"))?;
    if let Err(error) = remove_older_logs(Path::new(&log)) {
        tracing::warn!(pod = pod.name, "failed to remove old logs: {error}");
    }
    Ok(())
}

/// The kubelet removes only the logs of containers that it removes itself. It counts restarts on from the name of the last log.
fn remove_older_logs(last: &Path) -> io::Result<()> {
    let attempt = |path: &Path| path.file_name()?.to_str()?.split_once(".log")?.0.parse::<u32>().ok();
    let Some((directory, last)) = last.parent().zip(attempt(last)) else { return Ok(()) };
    for entry in fs_err::read_dir(directory)? {
        let path = entry?.path();
        if attempt(&path).is_some_and(|attempt| attempt < last) {
            files::remove(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kayak_cri::v1::ContainerMetadata;

    use super::*;

    #[test]
    fn only_kayaks_pods_that_ended_again_are_restarted() {
        let (exited, running) = (ContainerState::ContainerExited, ContainerState::ContainerRunning);
        let found = |manager: &str, state: PodSandboxState, states: &[ContainerState]| {
            let labels = [(POD_NAMESPACE, "kube-system"), (POD_UID, "1"), (MANAGED_BY, manager)];
            let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let container = |(attempt, state): (u32, &ContainerState)| Container {
                id: attempt.to_string(),
                created_at: attempt.into(),
                metadata: Some(ContainerMetadata { name: "etcd".into(), attempt }),
                state: (*state).into(),
                labels: labels.clone().into(),
                ..Container::default()
            };
            let containers = (0..).zip(states).map(container).collect();
            let sandbox =
                PodSandbox { state: state.into(), labels: labels.clone().into(), ..PodSandbox::default() };
            crashed(&[sandbox], containers).into_iter().flat_map(|pod| pod.containers).collect::<Vec<_>>()
        };
        let ready = PodSandboxState::SandboxReady;
        assert_eq!(found("kayak", ready, &[exited, exited]), ["0", "1"]);
        assert!(found("Helm", ready, &[exited, exited]).is_empty());
        assert!(found("kayak", PodSandboxState::SandboxNotready, &[exited, exited]).is_empty());
        for states in [&[][..], &[exited], &[exited, running], &[exited, ContainerState::ContainerCreated]] {
            assert!(found("kayak", ready, states).is_empty(), "{states:?}");
        }
    }

    #[test]
    fn last_log_stays() {
        let logs = tempfile::tempdir().unwrap();
        for name in ["9.log", "9.log.20260101-000000.gz", "10.log"] {
            files::write(&logs.path().join(name), &[]).unwrap();
        }
        remove_older_logs(&logs.path().join("10.log")).unwrap();
        assert!(logs.path().join("10.log").exists() && logs.path().read_dir().unwrap().count() == 1);
    }
}
