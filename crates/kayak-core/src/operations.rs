//! The decisions of the operations besides `up`.

pub mod adopt;
pub mod drain;
pub mod drill;
pub mod upgrade;
