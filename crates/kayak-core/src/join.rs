//! Tokens and records of machines that join a cluster. [`crate::render::invitation`] has what the cluster offers them.

mod record;
mod skew;
mod token;

pub use record::{InvalidName, Record, node_name, records};
pub use skew::{CLOCK_SKEW, Skew, clocks_differ, skew};
pub use token::{CaHash, InvalidToken, Token, TokenTerms, join_line, secret_id};
