//! Images that no registry has: those of the cluster, and those that users loaded.
//!
//! Controllers serve them to the other nodes in the protocol of registries ([`server`]). On every node, containerd asks the
//! controllers before an image's registry ([`mirrors`]). So a node gets an image when its kubelet needs it, also if the node
//! joined later. [`served`] limits that to the registries of these images.

pub(crate) mod mirrors;
mod request;
mod served;
pub(crate) mod server;

use std::net::SocketAddr;
use std::path::Path;

use kayak_core::base::paths::{CA_FILE, KUBELET_PKI};

use crate::client::http_client::HttpError;
use crate::client::tls::{Identity, TlsClient};

/// Returns the settings with which this node connects to a controller's image server.
pub(crate) fn client(server: SocketAddr) -> Result<TlsClient, HttpError> {
    let pair = Path::new(KUBELET_PKI).join("kubelet-client-current.pem");
    let identity = Identity { cert: pair.clone(), key: pair };
    TlsClient::new(&server.ip().to_string(), CA_FILE.into(), Some(identity)).map_err(HttpError::Tls)
}
