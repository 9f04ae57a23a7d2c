//! The node's etcd member: how it joins a cluster, its status, and the maintenance of all members.

mod adopt;
mod alarms;
mod client;
mod conditions;
mod disk_notice;
mod files;
pub(crate) mod join;
mod maintenance;
mod members;
mod monitor;
mod proxy;
mod quota;
mod recovery;
mod remote;
mod remove;
mod restart;

#[cfg(test)]
mod real;

pub use adopt::{AdoptError, Adopted, Source};
pub(crate) use client::Member;
pub use client::{Client, ClientError, Credentials};
pub(crate) use files::Controllers;
pub use files::MemberFiles;
pub use members::{Defragmented, Members, MembersError};
pub(crate) use monitor::LocalMember;
pub use recovery::RecoveryError;
pub(crate) use remote::remote;
pub use remove::{RemoveError, may_be_removed, remove};
pub(crate) use remove::{check_removal, leave};
pub(crate) use restart::manifest_path;
