//! Helpers for Linux that the command line and the agent share.

pub mod descriptor;
pub mod durable;
pub mod netlink;
pub mod pace;
pub mod runtime;
