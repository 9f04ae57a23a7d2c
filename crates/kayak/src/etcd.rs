//! Access to a cluster's etcd from this machine.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kayak_agent::etcd::{Credentials, Members};
use kayak_agent::member::Identity;
use kayak_core::pki::{Authority, etcd_client};
use kayak_engine::recover::remote_controllers;

use crate::context::Context;
use crate::error::CommandError;

pub fn credentials(cx: &Context, cluster: &str) -> Credentials {
    let tls =
        |id: &str, kind: &str| cx.dirs.assets(cluster).join(format!("tls/{id}.{kind}")).into_std_path_buf();
    let client = etcd_client().id;
    let identity = Identity { cert: tls(&client, "crt"), key: tls(&client, "key") };
    Credentials { ca: tls(Authority::Etcd.id(), "crt"), identity }
}

/// Returns the addresses of the controllers of all machines.
pub async fn addresses(cx: &Context, cluster: &str) -> Result<BTreeMap<String, IpAddr>, CommandError> {
    let cluster = cx.open(cluster).await?;
    let mut addresses = remote_controllers(&cluster).await?;
    addresses.extend(cluster.assets.cluster.controllers().map(|node| (node.name.clone(), node.address)));
    Ok(addresses)
}

pub async fn members(cx: &Context, cluster: &str) -> Result<Members, CommandError> {
    Ok(Members::new(&addresses(cx, cluster).await?, &credentials(cx, cluster)))
}
