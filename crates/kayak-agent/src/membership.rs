//! The parts that follow the cluster's controllers and settings, and this node's role.

pub(crate) mod controllers;
pub(crate) mod demoted;
pub(crate) mod remote_members;
pub(crate) mod replicas;
pub(crate) mod role;
pub(crate) mod settings;
