//! Reports on a running cluster, and chooses fixes.

pub mod audit;
pub mod cis;
pub mod diagnose;
pub mod status;
pub mod support;
pub mod webhooks;
