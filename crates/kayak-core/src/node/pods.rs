//! The pods of a node, as its container runtime reports them: the output of `kayak pods`.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRow {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// Whether its sandbox runs.
    pub running: bool,
    /// Age of the sandbox.
    pub age_seconds: u64,
    /// The newest attempt of each container.
    pub containers: Vec<ContainerRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerRow {
    pub name: String,
    /// ID in the container runtime.
    pub id: String,
    pub state: State,
    pub restarts: u32,
    /// Age of this attempt.
    pub age_seconds: u64,
    pub image: String,
    pub exit: Option<Exit>,
    /// The requested number of last lines.
    pub log: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Created but not started.
    Created,
    Running,
    Exited,
    Unknown,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Exited => "exited",
            Self::Unknown => "unknown",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    pub code: i32,
    /// Such as `Completed`, `Error` or `OOMKilled`.
    pub reason: String,
    pub message: String,
}

impl ContainerRow {
    /// Whether the container was restarted, failed or did not start.
    pub fn is_unhealthy(&self) -> bool {
        let is_healthy =
            self.state == State::Running || self.exit.as_ref().is_some_and(|exit| exit.code == 0);
        !is_healthy || self.restarts > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_failed_and_created_containers_are_unhealthy() {
        let unhealthy = |state, code: Option<i32>, restarts| {
            let exit = code.map(|code| Exit { code, reason: String::new(), message: String::new() });
            let (name, id, image) = ("web".into(), "1".into(), "web".into());
            ContainerRow { name, id, state, restarts, age_seconds: 0, image, exit, log: vec![] }
                .is_unhealthy()
        };
        assert!(!unhealthy(State::Running, None, 0));
        assert!(!unhealthy(State::Exited, Some(0), 0));
        assert!(unhealthy(State::Exited, Some(1), 0));
        assert!(unhealthy(State::Created, None, 0));
        assert!(unhealthy(State::Running, None, 1));
    }
}
