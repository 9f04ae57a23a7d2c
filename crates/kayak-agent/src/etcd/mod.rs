//! The node's etcd member: how it joins a cluster, and its status after that.

mod client;
mod files;
pub(crate) mod join;
mod monitor;
mod quota;
mod recovery;
mod remote;
mod remove;
mod restart;
mod snapshot;

#[cfg(test)]
mod real;

pub(crate) use client::{Client, Member};
pub use client::{ClientError, Credentials};
pub(crate) use files::Controllers;
pub use files::MemberFiles;
pub(crate) use monitor::LocalMember;
pub use recovery::RecoveryError;
pub(crate) use remote::remote;
pub use remove::{RemoveError, may_be_removed, remove};
pub(crate) use remove::{check_removal, leave};
pub(crate) use restart::manifest_path;
pub use snapshot::{SnapshotError, snapshot};
