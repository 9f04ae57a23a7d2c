//! The pure part of kayak: what a cluster is made of and what has to be done, decided without I/O,
//! clock, randomness or an async runtime.

pub mod backup;
pub mod base;
pub mod cluster;
pub mod config;
pub mod health;
pub mod join;
pub mod node;
pub mod object;
pub mod operations;
pub mod pki;
pub mod plan;
pub mod policy;
pub mod render;
