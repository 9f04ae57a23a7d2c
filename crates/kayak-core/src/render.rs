//! Renders a cluster: its components, the objects of its API, and the files of its nodes.

pub mod access;
mod admission;
pub mod assets;
pub mod boot;
pub mod component;
pub mod invitation;
pub mod kubeconfig;
pub mod monitoring;
pub mod node_files;
pub mod pod_network;
pub mod promotion;
pub mod registry;
pub mod reserved;
pub mod shared_secrets;
pub mod user;
pub mod workload;
