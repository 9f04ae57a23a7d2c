//! Finds the pods that have addresses on this node.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::Path;

use fs_err as fs;
use kayak_core::object::list;
use kayak_core::policy::{Owner, Sandbox};
use serde_json::Value;

use super::{PolicyError, Request};
use crate::client::runtime;
use crate::network::pod_network::conflist;
use crate::system::{command, files};

/// Remembers what is costly to look up, by the sandbox's id.
#[derive(Default)]
pub(super) struct Sandboxes {
    owners: BTreeMap<String, Owner>,
    links: BTreeMap<String, String>,
}

impl Sandboxes {
    /// The runtime lists a sandbox only after its network is complete.
    pub(super) fn add(&mut self, request: &Request) {
        self.owners.insert(request.sandbox.clone(), request.owner.clone());
    }

    pub(super) fn forget_all(&mut self) {
        *self = Self::default();
    }

    /// Returns the sandboxes by their ids.
    pub(super) async fn list(&mut self) -> Result<BTreeMap<String, Sandbox>, PolicyError> {
        let reserved = reserved(&conflist::reservations())?;
        if reserved.keys().any(|id| !self.links.contains_key(id)) {
            let routes = routes().await?;
            let link =
                |addresses: &[IpAddr]| addresses.iter().find_map(|address| routes.get(address)).cloned();
            self.links =
                reserved.iter().filter_map(|(id, addresses)| Some((id.clone(), link(addresses)?))).collect();
        }
        if self.links.keys().any(|id| reserved.contains_key(id) && !self.owners.contains_key(id)) {
            for sandbox in runtime::sandboxes(&mut runtime::connect().await?).await? {
                let Some(pod) = &sandbox.metadata else { continue };
                let annotation = |name: &str| sandbox.annotations.get(name).map(String::as_str);
                self.owners
                    .insert(sandbox.id.clone(), Owner::new(&pod.namespace, &pod.name, &pod.uid, annotation));
            }
        }
        self.owners.retain(|id, _| reserved.contains_key(id));
        let sandbox = |(id, addresses): (String, Vec<IpAddr>)| {
            let sandbox = Sandbox {
                link: self.links.get(&id)?.clone(),
                addresses,
                owner: self.owners.get(&id).cloned(),
            };
            Some((id, sandbox))
        };
        Ok(reserved.into_iter().filter_map(sandbox).collect())
    }
}

/// Reads the files of the plugin `host-local`. Each has an address as its name, and begins with a line with the sandbox's id.
fn reserved(directory: &Path) -> io::Result<BTreeMap<String, Vec<IpAddr>>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeMap::new()),
        entries => entries?,
    };
    let mut reserved = BTreeMap::<String, Vec<IpAddr>>::new();
    for entry in entries {
        let entry = entry?;
        let Ok(address) = entry.file_name().to_string_lossy().parse() else { continue };
        let content = files::read_if_exists(&entry.path())?.unwrap_or_default();
        if let Some(id) = String::from_utf8_lossy(&content).lines().next() {
            reserved.entry(id.to_owned()).or_default().push(address);
        }
    }
    for addresses in reserved.values_mut() {
        addresses.sort_unstable();
    }
    Ok(reserved)
}

/// Returns the link of each route to a single address.
async fn routes() -> io::Result<BTreeMap<IpAddr, String>> {
    let routes =
        command::run("ip", &["-json", "route", "show", "table", "all", "type", "unicast"], "").await?;
    let route =
        |route: &Value| Some((route["dst"].as_str()?.parse().ok()?, route["dev"].as_str()?.to_owned()));
    Ok(list(&serde_json::from_str(&routes)?).filter(|it| it["table"].is_null()).filter_map(route).collect())
}
