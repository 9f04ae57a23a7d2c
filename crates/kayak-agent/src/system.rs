//! Files, processes and links of the node's Linux.

pub(crate) mod command;
pub(crate) mod content;
pub(crate) mod exec;
pub(crate) mod files;
pub(crate) mod link_address;
pub(crate) mod starvation;
pub(crate) mod tail;
pub(crate) mod wait;
