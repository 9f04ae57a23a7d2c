//! The operations on a cluster besides `up`.

pub mod drill;
pub mod images;
pub mod join;
pub mod reboot;
pub mod sandbox;
pub mod upgrade;

use std::io;

use crate::driver::DriverError;

/// Why an operation is refused, or fails outside of its plans.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error("there is no node `{0}`")]
    NoNode(String),
    #[error("which nodes? There is no interrupted run to continue")]
    NoSeries,
    #[error("without `{0}` etcd would have no majority")]
    NeededForMajority(String),
}
