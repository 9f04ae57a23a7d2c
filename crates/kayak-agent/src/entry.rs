//! The programs that run in a node besides the agent: init, entry points of containers, the CNI plugin, and reports for the command line.

pub mod cni;
pub mod init;
pub mod inspect;
pub mod instance;
pub mod look;
pub mod member;
pub mod probe;
mod probes;
pub mod sockets;
pub mod stop_pods;
