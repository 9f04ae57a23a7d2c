//! Judges what was observed of a machine or a cluster, and names the fixes.

pub mod audit;
pub mod cause;
pub mod cis;
pub mod firewall;
pub mod fix;
pub mod preflight;
