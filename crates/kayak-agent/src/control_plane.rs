//! The parts that keep the control plane alive.

pub(crate) mod approver;
pub(crate) mod backups;
pub(crate) mod certificates;
pub(crate) mod checkpoint;
pub mod etcd;
pub(crate) mod leases;
pub(crate) mod shared_secrets;
