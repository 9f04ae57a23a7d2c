//! Work that concerns all members: snapshots, defragmentation, leadership.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use futures::future::join_all;
use kayak_core::base::paths::NODE_CONFIG;
use kayak_core::node::disk::{self, NoSpace};
use serde::Serialize;
use tokio::time::timeout;

use super::client::StatusResponse;
use super::{Client, ClientError, Credentials, LocalMember, alarms, disk_notice};
use crate::node::config::{self, ConfigError};
use crate::node::disk::measure;
use crate::system::files;

/// A member that sends no part of a snapshot for this time has lost power.
const SNAPSHOT_STALLS: Duration = Duration::from_mins(1);

#[derive(Debug, thiserror::Error)]
pub enum MembersError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    #[error("no member of etcd is healthy: {0}")]
    NoneHealthy(String),
    #[error("not all members of etcd are healthy: {0}")]
    Unhealthy(String),
    #[error("etcd has no healthy member that could become the leader")]
    NoSuccessor,
    #[error("the snapshot that etcd sent is incomplete or damaged")]
    Damaged,
}

/// The members by the names of their nodes.
pub struct Members(Vec<(String, Client)>);

/// A member that has contact to a quorum.
struct Healthy<'a> {
    node: &'a str,
    client: &'a Client,
    status: StatusResponse,
}

#[derive(Debug, Serialize)]
pub struct Defragmented {
    pub node: String,
    pub bytes_before: u64,
    pub bytes_after: u64,
}

impl StatusResponse {
    pub(super) fn id(&self) -> u64 {
        self.header.unwrap_or_default().member_id
    }

    pub(super) fn revision(&self) -> i64 {
        self.header.unwrap_or_default().revision
    }

    pub(super) fn is_leader(&self) -> bool {
        self.leader == self.id()
    }
}

impl LocalMember {
    pub(super) fn with_others(&self) -> io::Result<Members> {
        let mut all = Client::others(&self.files.controllers()?, &self.node, &self.credentials);
        all.push((self.node.clone(), self.client()));
        Ok(Members(all))
    }
}

impl Members {
    /// `endpoints` has the address for clients of each node's member.
    pub fn new(endpoints: &BTreeMap<String, SocketAddr>, credentials: &Credentials) -> Self {
        Self(endpoints.iter().map(|(node, at)| (node.clone(), Client::new(*at, node, credentials))).collect())
    }

    /// Inside a controller: returns the members, and how many of them come before this node by name.
    pub fn of_node() -> Result<(Self, usize), MembersError> {
        let config = config::read(NODE_CONFIG.as_ref())?;
        let controller = config.controller.ok_or_else(|| io::Error::other("this node is no controller"))?;
        let members = LocalMember::new(&config.name, &controller.etcd).with_others()?;
        let rank = members.0.iter().filter(|(node, _)| *node < config.name).count();
        Ok((members, rank))
    }

    /// Returns the healthy members, the leader last, and what is wrong with the others.
    async fn ask(&self) -> (Vec<Healthy<'_>>, String) {
        let statuses = join_all(self.0.iter().map(|(_, client)| status_with_quorum(client))).await;
        let (mut healthy, mut reasons) = (Vec::new(), Vec::new());
        for ((node, client), status) in self.0.iter().zip(statuses) {
            match status {
                Ok(status) => healthy.push(Healthy { node, client, status }),
                Err(error) => reasons.push(format!("{node}: {error}")),
            }
        }
        healthy.sort_by_key(|member| member.status.is_leader());
        (healthy, reasons.join("; "))
    }

    /// Returns the healthy member that has applied most, and its node. It has all writes that were acknowledged before.
    pub async fn most_advanced(&self) -> Result<(&str, &Client), MembersError> {
        let (healthy, reasons) = self.ask().await;
        // Of equal ones, the last counts: a follower has less to do.
        let best = healthy.iter().rev().max_by_key(|member| member.status.raft_applied_index);
        best.map(|member| (member.node, member.client)).ok_or(MembersError::NoneHealthy(reasons))
    }

    /// Returns the bytes of a snapshot.
    pub async fn snapshot_size(&self) -> Result<u64, MembersError> {
        Ok(self.most_advanced().await?.1.status().await?.db_size.cast_unsigned())
    }

    /// Streams a snapshot in the format of `etcdctl snapshot save`, and verifies its checksum.
    pub async fn snapshot(&self, mut write: impl FnMut(&[u8]) -> io::Result<()>) -> Result<(), MembersError> {
        let mut parts = self.most_advanced().await?.1.snapshot().await?;
        let (mut digest, mut last) = (Context::new(&SHA256), Vec::new());
        while let Ok(part) = timeout(SNAPSHOT_STALLS, parts.message()).await
            && let Some(part) = part.map_err(ClientError::from)?
        {
            write(&part.blob)?;
            digest.update(&last);
            last = part.blob;
        }
        if digest.finish().as_ref() == last { Ok(()) } else { Err(MembersError::Damaged) }
    }

    /// Saves a snapshot in a file that only root may read.
    pub async fn save_snapshot(&self, path: &Path) -> Result<(), MembersError> {
        let need = (measure(path.parent().unwrap_or(path))?, self.snapshot_size().await?);
        disk::require("save a snapshot of etcd", &[need])?;
        let partial = files::temporary_path(&path.with_file_name("snapshot"));
        let mut file =
            fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        if let Err(error) = self.snapshot(|bytes| file.write_all(bytes)).await {
            // It may have filled etcd's own disk.
            files::remove(&partial)?;
            return Err(error);
        }
        file.sync_all()?;
        Ok(fs::rename(partial, path)?)
    }

    /// Drops the history of all keys, and defragments all members.
    pub async fn compact_and_defragment(&self) -> Result<Vec<Defragmented>, MembersError> {
        // Each member answers when it has freed its own pages only; the leader comes last anyway.
        if let Some(first) = self.all_healthy().await?.first() {
            first.client.compact(first.status.revision()).await?;
        }
        self.defragment(|_| true).await
    }

    /// Defragments one member at a time, while all are healthy: a member does not answer meanwhile. The leader comes last.
    /// It keeps leading: Raft does not wait for the database, whereas etcd drops writes while leadership moves.
    pub(super) async fn defragment(
        &self,
        is_needed: fn(&StatusResponse) -> bool,
    ) -> Result<Vec<Defragmented>, MembersError> {
        let mut done: Vec<Defragmented> = Vec::new();
        loop {
            let members = self.all_healthy().await?;
            let is_next = |member: &&Healthy<'_>| {
                is_needed(&member.status) && done.iter().all(|it| it.node != member.node)
            };
            let Some(Healthy { node, client, status }) = members.iter().find(is_next) else {
                return Ok(done);
            };
            if let Some(refusal) = disk_notice::read(client, node).await? {
                return Err(refusal.into());
            }
            client.defragment().await?;
            let [bytes_before, bytes_after] =
                [status.db_size, client.status().await?.db_size].map(i64::cast_unsigned);
            done.push(Defragmented { node: (*node).to_owned(), bytes_before, bytes_after });
        }
    }

    async fn all_healthy(&self) -> Result<Vec<Healthy<'_>>, MembersError> {
        let (healthy, reasons) = self.ask().await;
        match healthy.first() {
            Some(one) if one.client.members().await?.len() == healthy.len() => Ok(healthy),
            _ => Err(MembersError::Unhealthy(reasons)),
        }
    }

    /// Makes the member on `node` the leader, or any follower. Returns its node.
    pub async fn move_leader(&self, node: Option<&str>) -> Result<String, MembersError> {
        let (healthy, reasons) = self.ask().await;
        let leader = healthy
            .last()
            .filter(|member| member.status.is_leader())
            .ok_or(MembersError::Unhealthy(reasons))?;
        let is_wanted =
            |member: &&Healthy<'_>| node.map_or(member.node != leader.node, |node| member.node == node);
        let successor = healthy.iter().find(is_wanted).ok_or(MembersError::NoSuccessor)?;
        leader.client.move_leader(successor.status.id()).await?;
        Ok(successor.node.into())
    }
}

async fn status_with_quorum(client: &Client) -> Result<StatusResponse, ClientError> {
    client.read("health").await?;
    let status = client.status().await?;
    alarms::corruption(&status).map_or(Ok(status), |reason| Err(ClientError::Call(reason)))
}
