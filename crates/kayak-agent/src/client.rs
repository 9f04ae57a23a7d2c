//! Connections to the API, to containerd and to other nodes.

pub(crate) mod cluster;
pub(crate) mod dns;
pub(crate) mod http_client;
pub(crate) mod https_server;
pub(crate) mod mirror;
pub(crate) mod raw;
pub(crate) mod runtime;
pub(crate) mod tls;
