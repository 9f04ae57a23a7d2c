//! The operations on a cluster besides `up`.

pub mod drill;
pub mod images;
pub mod join;
pub mod sandbox;
pub mod upgrade;
