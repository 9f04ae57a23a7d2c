//! The user and the files of the machine on which the command runs.

pub mod atomic_write;
pub mod boot;
pub mod invoking_user;
mod systemd;
