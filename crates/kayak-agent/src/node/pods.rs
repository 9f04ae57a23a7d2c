//! Lists the node's pods and containers from the runtime. Works without an API server.

use std::path::Path;

use kayak_core::node::pods::{ContainerRow, Exit, PodRow, State};
use kayak_cri::v1::{
    Container, ContainerFilter, ContainerState, ContainerStatus, ContainerStatusRequest, PodSandbox,
    PodSandboxState,
};
use kayak_cri::{RESTART_COUNT, RuntimeClient};
use time::{Duration, OffsetDateTime};

use crate::client::runtime::{self, RuntimeError};
use crate::system::tail::{self, last_lines};

/// Returns the pods sorted by namespace and name, with the last `tail` lines of each container's log.
pub async fn list(tail: usize) -> Result<Vec<PodRow>, RuntimeError> {
    let mut runtime = runtime::connect().await?;
    let pods = runtime::sandboxes(&mut runtime).await?;
    let containers = runtime::containers(&mut runtime, ContainerFilter::default()).await?;
    let now = OffsetDateTime::now_utc();
    let mut rows = Vec::new();
    for pod in pods {
        let mut row = pod_row(&pod, now);
        for container in newest_attempts(&pod, &containers) {
            row.containers.push(container_row(&mut runtime, container, now, tail).await?);
        }
        rows.push(row);
    }
    // A pod may have several sandboxes: the newest first.
    rows.sort_by_cached_key(|row| (row.namespace.clone(), row.name.clone(), row.age_seconds));
    Ok(rows)
}

fn pod_row(pod: &PodSandbox, now: OffsetDateTime) -> PodRow {
    let metadata = pod.metadata.clone().unwrap_or_default();
    PodRow {
        namespace: metadata.namespace,
        name: metadata.name,
        uid: metadata.uid,
        running: pod.state() == PodSandboxState::SandboxReady,
        age_seconds: age(pod.created_at, now),
        containers: Vec::new(),
    }
}

/// Returns the last attempt of each container. The runtime keeps earlier ones for their logs.
fn newest_attempts<'a>(pod: &PodSandbox, containers: &'a [Container]) -> Vec<&'a Container> {
    let mut newest: Vec<&Container> = Vec::new();
    let of_pod = containers.iter().filter(|c| c.pod_sandbox_id == pod.id);
    for container in of_pod {
        match newest.iter_mut().find(|known| name(known) == name(container)) {
            Some(known) if known.created_at < container.created_at => *known = container,
            Some(_) => {}
            None => newest.push(container),
        }
    }
    newest.sort_by_key(|container| name(container));
    newest
}

fn name(container: &Container) -> &str {
    container.metadata.as_ref().map_or("", |metadata| &metadata.name)
}

async fn container_row(
    runtime: &mut RuntimeClient,
    container: &Container,
    now: OffsetDateTime,
    tail: usize,
) -> Result<ContainerRow, RuntimeError> {
    let request = ContainerStatusRequest { container_id: container.id.clone(), verbose: false };
    let status = runtime.container_status(request).await;
    let status = status.map_err(RuntimeError::failed_to("get a container's status"))?;
    let status = status.into_inner().status.unwrap_or_default();
    let restarts = status.annotations.get(RESTART_COUNT);
    Ok(ContainerRow {
        name: name(container).to_owned(),
        id: container.id.clone(),
        state: state(container.state()),
        restarts: restarts.and_then(|count| count.parse().ok()).unwrap_or(0),
        age_seconds: age(container.created_at, now),
        image: image(&status),
        exit: (container.state() == ContainerState::ContainerExited).then(|| Exit {
            code: status.exit_code,
            reason: status.reason.clone(),
            message: why_it_ended(&status),
        }),
        log: log(Path::new(&status.log_path), tail),
    })
}

fn state(state: ContainerState) -> State {
    match state {
        ContainerState::ContainerCreated => State::Created,
        ContainerState::ContainerRunning => State::Running,
        ContainerState::ContainerExited => State::Exited,
        ContainerState::ContainerUnknown => State::Unknown,
    }
}

/// Returns the name in the pod's specification if possible, otherwise the digest.
fn image(status: &ContainerStatus) -> String {
    let image = status.image.clone().unwrap_or_default();
    [image.user_specified_image, image.image, status.image_ref.clone()]
        .into_iter()
        .find(|name| !name.is_empty())
        .unwrap_or_default()
}

fn age(created_at: i64, now: OffsetDateTime) -> u64 {
    let created = OffsetDateTime::UNIX_EPOCH + Duration::nanoseconds(created_at);
    (now - created).whole_seconds().try_into().unwrap_or(0)
}

/// Returns the runtime's message or the line of the log that names the cause.
fn why_it_ended(status: &ContainerStatus) -> String {
    if !status.message.is_empty() || status.exit_code == 0 {
        return status.message.clone();
    }
    let lines = tail::why_it_ended(Path::new(&status.log_path), 1).unwrap_or_default();
    lines.first().map(|line| message(line).to_owned()).unwrap_or_default()
}

/// Returns an error as the log's only line, since the rest of the list is still useful.
fn log(path: &Path, tail: usize) -> Vec<String> {
    if tail == 0 {
        return Vec::new();
    }
    match last_lines(path, tail) {
        Ok(lines) => lines.iter().map(|line| message(line).to_owned()).collect(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(error) => vec![format!("failed to read `{}`: {error}", path.display())],
    }
}

/// Returns the message of a line `TIME STREAM TAG MESSAGE`.
fn message(line: &str) -> &str {
    line.splitn(4, ' ').nth(3).unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use kayak_cri::v1::ContainerMetadata;

    use super::*;

    #[test]
    fn time_and_stream_are_removed_from_log_lines() {
        let line = "2026-11-21T08:00:00.123456789Z stderr F it broke, twice";
        assert_eq!(message(line), "it broke, twice");
        assert_eq!(message("half a line"), "half a line");
    }

    #[test]
    fn newest_attempt_of_each_container_is_listed() {
        let container = |pod: &str, name: &str, created_at| Container {
            pod_sandbox_id: pod.into(),
            metadata: Some(ContainerMetadata { name: name.into(), attempt: 0 }),
            created_at,
            ..Container::default()
        };
        let containers = [
            container("a", "web", 2),
            container("a", "web", 3),
            container("b", "web", 9),
            container("a", "db", 1),
        ];
        let pod = PodSandbox { id: "a".into(), ..PodSandbox::default() };
        let newest = newest_attempts(&pod, &containers);
        let newest: Vec<_> = newest.iter().map(|c| (name(c), c.created_at)).collect();
        assert_eq!(newest, [("db", 1), ("web", 3)]);
    }
}
