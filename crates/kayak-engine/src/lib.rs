//! Observes machines and clusters, executes plans, and reports events. `kayak-core` makes all decisions.

mod agents;
pub mod api;
pub mod asset_dir;
pub mod audit;
pub mod check;
pub mod cis;
pub mod cluster;
pub mod diagnose;
pub mod dirs;
pub mod disks;
pub mod drain;
pub mod drill;
pub mod driver;
pub mod event;
pub mod execute;
mod failure;
pub mod host;
pub mod images;
pub mod join;
pub mod keystore;
mod machine;
pub mod members;
pub mod observe;
pub mod pause;
pub mod preflight;
mod programs;
mod query;
pub mod reconcile;
pub mod recover;
pub mod remote;
pub mod roles;
pub mod rollout;
pub mod sandbox;
pub mod settings;
pub mod shutdown;
pub mod status;
pub mod stored;
pub mod support;
pub mod upgrade;
pub mod volumes;
pub mod webhooks;

#[cfg(fuzzing)]
pub use images::decode;
