//! Removes members from the cluster while the others keep their quorum.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use kayak_core::base::chain::chain;
use kayak_core::node::EtcdClient;

use super::{Client, ClientError, LocalMember, Member};
use crate::node::config::{self, ConfigError};

/// etcd refuses a removal with these words until the members that stay have been connected for 5 s (`HealthInterval`).
const UNHEALTHY: &str = "unhealthy cluster";
const CONNECTED_AFTER: Duration = Duration::from_secs(8);

#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("this node has no etcd member, because it is not a controller")]
    NotController,
    #[error("failed to read the addresses of the other controllers")]
    Controllers(#[source] io::Error),
    #[error("no other etcd member answers: {0}")]
    NoAnswer(String),
    #[error("{0}")]
    Quorum(String),
    #[error("failed to list etcd's members")]
    List(#[source] ClientError),
    #[error("etcd refuses to remove the member of `{node}`")]
    Refused {
        node: String,
        #[source]
        source: ClientError,
    },
}

/// Removes this node's member through another one. Succeeds if there is none.
pub(crate) async fn leave(node: &str, client: &EtcdClient) -> Result<(), RemoveError> {
    match check_removal(node, client).await? {
        Some((id, voter)) => remove_member(&voter, node, id).await,
        None => Ok(()),
    }
}

/// Checks that the members other than that of `node` keep a quorum. Returns the member's id and a voter that can remove
/// it; `None` if there is no member.
pub(crate) async fn check_removal(
    node: &str,
    client: &EtcdClient,
) -> Result<Option<(u64, Client)>, RemoveError> {
    let local = LocalMember::new(node, client);
    let controllers = local.files.controllers().map_err(RemoveError::Controllers)?;
    let (mut answers, mut reasons) = (Vec::new(), Vec::new());
    for (name, other) in Client::others(&controllers, node, &local.credentials) {
        match other.members().await {
            Ok(members) => answers.push((name, other, members)),
            Err(error) => reasons.push(format!("{name}: {}", chain(&error))),
        }
    }
    let (_, voter, members) = answers.last().ok_or_else(|| RemoveError::NoAnswer(reasons.join("; ")))?;
    let Some(member) = members.iter().find(|member| member.is_of(node)) else { return Ok(None) };
    if !member.is_learner {
        let answering = answers.iter().map(|(name, ..)| name.as_str()).collect();
        check_quorum(node, members, &answering).map_err(RemoveError::Quorum)?;
    }
    Ok(Some((member.id, voter.clone())))
}

fn check_quorum(node: &str, members: &[Member], answering: &BTreeSet<&str>) -> Result<(), String> {
    let others: Vec<_> = members.iter().filter(|member| !member.is_learner && !member.is_of(node)).collect();
    if others.is_empty() {
        return Err("it is the last voting member of etcd".into());
    }
    let quorum = others.len() / 2 + 1;
    let (alive, dead): (Vec<_>, Vec<_>) =
        others.iter().map(|other| other.name.as_str()).partition(|name| answering.contains(name));
    if alive.len() >= quorum {
        return Ok(());
    }
    Err(format!(
        "etcd would lose its quorum: {quorum} of the other {} members must answer, and {} do not",
        others.len(),
        dead.join(", ")
    ))
}

async fn remove_member(client: &Client, node: &str, id: u64) -> Result<(), RemoveError> {
    let start = Instant::now();
    loop {
        match client.remove(id).await {
            Err(error) if error.to_string().ends_with(UNHEALTHY) && start.elapsed() < CONNECTED_AFTER => {
                tokio::time::sleep(CONNECTED_AFTER / 20).await;
            }
            removed => {
                return removed
                    .map(drop)
                    .map_err(|source| RemoveError::Refused { node: node.into(), source });
            }
        }
    }
}

/// Fails if the other members would lose their quorum without the member of `node`.
pub async fn may_be_removed(config: &Path, node: &str) -> Result<(), RemoveError> {
    let controller = config::read(config)?.controller.ok_or(RemoveError::NotController)?;
    check_removal(node, &controller.etcd).await.map(drop)
}

/// Removes the member of `node` through this node's. Succeeds if there is none. etcd refuses if the others would lose
/// their quorum.
pub async fn remove(config: &Path, node: &str) -> Result<(), RemoveError> {
    let config = config::read(config)?;
    let controller = config.controller.ok_or(RemoveError::NotController)?;
    let client = LocalMember::new(&config.name, &controller.etcd).client();
    let members = client.members().await.map_err(RemoveError::List)?;
    match members.iter().find(|member| member.is_of(node)) {
        Some(member) => remove_member(&client, node, member.id).await,
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::join::tests::{added, voter};
    use super::*;

    #[test]
    fn other_members_must_keep_a_quorum() {
        let check = |members: &[Member], answering: &[&str]| {
            check_quorum("a", members, &answering.iter().copied().collect())
        };
        let three = [voter("a"), voter("b"), voter("c")];
        assert_eq!(check(&three, &["b", "c"]), Ok(()));
        let refused = check(&three, &["b"]).unwrap_err();
        assert!(refused.contains("2 of the other 2 members must answer, and c do not"), "{refused}");
        assert!(check(&three, &[]).is_err());
        assert_eq!(check(&three[..2], &["b"]), Ok(()));
        assert!(check(&three[..2], &[]).is_err());
        assert!(check(&three[..1], &[]).unwrap_err().contains("the last"));
        assert!(check(&[voter("a"), added("b")], &["b"]).unwrap_err().contains("the last"), "a learner");
        assert_eq!(check(&[voter("a"), voter("b"), voter("c"), voter("d")], &["b", "c"]), Ok(()));
    }
}
