//! Names, paths, ports and small helpers that all other parts share.

pub mod budget;
pub mod chain;
pub mod dns;
pub mod duration;
pub mod format;
pub mod names;
pub mod paths;
pub mod ports;
pub(crate) mod version;
