//! The new API server beside the running ones, with a copy of etcd's data.

use std::collections::BTreeMap;

use camino::Utf8Path;

use crate::base::names::KUBE_APISERVER;
use crate::base::paths::{SECRETS_DIR, secret_dir};
use crate::object::{Object, list};
use crate::render::assets::{Assets, AssetsError, Content};

/// The socket of etcd's copy. etcd demands a port in its name.
pub const ETCD_SOCKET: &str = "etcd:1";

/// A program of this machine, whose files are in one private directory.
pub struct Program {
    /// The name and the flags.
    pub command: Vec<String>,
    /// The content of files by name.
    pub files: BTreeMap<String, Vec<u8>>,
}

/// Returns the API server of `assets` as a program that listens on this machine's loopback address.
pub fn api_server(assets: &Assets, directory: &Utf8Path, port: u16) -> Result<Program, AssetsError> {
    let path = format!("bootstrap-manifests/{KUBE_APISERVER}.yaml");
    let manifest = match assets.files.get(&path) {
        Some(Content::File(bytes)) => String::from_utf8_lossy(bytes),
        Some(Content::Link(_)) | None => "".into(),
    };
    let pods = Object::parse_all(&manifest).map_err(|source| AssetsError::Manifest { path, source })?;
    let containers = pods.iter().flat_map(|pod| list(&pod.value()["spec"]["containers"]));
    let arguments = containers.flat_map(|container| list(&container["args"])).filter_map(|it| it.as_str());
    // The copy needs no TLS, since only root reaches its socket.
    let is_replaced = |argument: &str| {
        ["--audit-", "--bind-address=", "--etcd-", "--secure-port="]
            .iter()
            .any(|flag| argument.starts_with(flag))
    };
    let secrets = secret_dir(KUBE_APISERVER);
    let mut command: Vec<_> = arguments
        .filter(|argument| !is_replaced(argument))
        .map(|argument| argument.replace(&secrets, directory.as_str()))
        .collect();
    command.extend([
        "--bind-address=127.0.0.1".to_owned(),
        "--disable-admission-plugins=MutatingAdmissionWebhook,ValidatingAdmissionWebhook".to_owned(),
        format!("--secure-port={port}"),
        format!("--etcd-servers=unix://{directory}/{ETCD_SOCKET}"),
    ]);
    let node = assets.cluster.first_controller().map(|node| node.name.as_str()).unwrap_or_default();
    let prefix = format!("{SECRETS_DIR}/{KUBE_APISERVER}/");
    let files = assets.node_files(node).into_iter().filter_map(|(path, content)| match content {
        Content::File(bytes) => Some((path.strip_prefix(&prefix)?.to_owned(), bytes.clone())),
        Content::Link(_) => None,
    });
    Ok(Program { command, files: files.collect() })
}
