//! Observes machines and clusters, executes plans, and reports events. `kayak-core` makes all decisions.

pub mod api;
pub mod cluster;
pub mod driver;
pub mod event;
pub mod health;
pub mod host;
pub mod operations;
pub mod reconcile;
pub mod store;

#[cfg(fuzzing)]
pub use operations::images::decode;
