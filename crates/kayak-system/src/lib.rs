//! What both the machine's side and the node's side of kayak need of Linux.

pub mod descriptor;
pub mod durable;
pub mod netlink;
pub mod pace;
