//! A cluster's files on the machine that manages it: assets and keys.

pub mod asset_dir;
pub mod keystore;
