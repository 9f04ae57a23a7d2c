//! The parts that every node needs to run pods.

pub(crate) mod config;
pub(crate) mod crash_loop;
pub(crate) mod databases;
pub(crate) mod devices;
pub(crate) mod disk;
pub(crate) mod images;
mod kubelet_state;
pub(crate) mod packages;
pub mod pods;
pub(crate) mod prepare;
pub mod programs;
pub(crate) mod registration;
pub(crate) mod supervise;
pub mod volumes;
