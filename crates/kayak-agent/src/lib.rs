//! The programs inside a node: init, the agent, and the entry points of control-plane containers.

pub mod agent;
mod client;
pub mod control_plane;
pub mod entry;
mod membership;
mod network;
pub mod node;
mod runner;
pub mod status;
mod system;

#[cfg(fuzzing)]
pub use control_plane::checkpoint::decode;

#[cfg(test)]
mod testing;
