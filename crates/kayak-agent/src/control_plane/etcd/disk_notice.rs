//! Keeps members from being defragmented on a disk that has no space for the copy of their database.
//!
//! The leader's agent and `kayak etcd defrag` do not see the disks of other nodes. So a member's agent stores the reason
//! in etcd while its disk is too full.

use kayak_core::node::disk;

use super::client::{Client, StatusResponse};
use super::{LocalMember, MembersError};
use crate::node::disk::measure;

/// The node's name follows.
const PREFIX: &str = "/kayak/no-space/";

/// Whether etcd has a notice of this member; `None` until that is known.
#[derive(Default)]
pub(super) struct DiskNotice(Option<bool>);

impl LocalMember {
    pub(super) fn require_space_to_defragment(&self, status: &StatusResponse) -> Result<(), MembersError> {
        let need = (measure(&self.files.data_dir)?, status.db_size_in_use.cast_unsigned());
        Ok(disk::require(&format!("defragment etcd on `{}`", self.node), &[need])?)
    }
}

impl DiskNotice {
    pub(super) async fn update(
        &mut self,
        member: &LocalMember,
        status: &StatusResponse,
        client: &Client,
    ) -> Result<(), MembersError> {
        let notice = match member.require_space_to_defragment(status) {
            Ok(()) => None,
            Err(MembersError::NoSpace(refusal)) => {
                Some(serde_json::to_vec(&refusal).map_err(std::io::Error::from)?)
            }
            Err(error) => return Err(error),
        };
        let is_short = notice.is_some();
        if self.0 != Some(is_short) && read(client, &member.node).await?.is_some() != is_short {
            client.put(format!("{PREFIX}{}", member.node), notice.unwrap_or_default()).await?;
        }
        self.0 = Some(is_short);
        Ok(())
    }
}

/// Returns why the member of a node cannot be defragmented.
pub(super) async fn read(client: &Client, node: &str) -> Result<Option<disk::NoSpace>, MembersError> {
    let notice = client.read(format!("{PREFIX}{node}")).await?;
    Ok(notice.and_then(|json| serde_json::from_slice(&json).ok()))
}
