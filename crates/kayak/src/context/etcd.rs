//! Access to a cluster's etcd from this machine.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use kayak_agent::control_plane::etcd::{Credentials, Members};
use kayak_agent::entry::member::Identity;
use kayak_core::base::ports::ETCD_CLIENT_PORT;
use kayak_core::pki::{Authority, etcd_client};

use crate::context::Context;
use crate::error::CommandError;

pub fn credentials(cx: &Context, cluster: &str) -> Result<Credentials, CommandError> {
    let assets = cx.admin_assets(cluster)?;
    let tls = |id: &str, kind: &str| assets.join(format!("tls/{id}.{kind}")).into_std_path_buf();
    let client = etcd_client().id;
    let identity = Identity { cert: tls(&client, "crt"), key: tls(&client, "key") };
    Ok(Credentials { ca: tls(Authority::Etcd.id(), "crt"), identity })
}

/// Returns the addresses at which this process reaches the members on all machines.
pub async fn addresses(cx: &Context, cluster: &str) -> Result<BTreeMap<String, SocketAddr>, CommandError> {
    let cluster = cx.open_as_admin(cluster).await?;
    let joined = kayak_engine::cluster::members::joined(&cluster).await?.into_iter();
    let mut addresses: BTreeMap<_, _> =
        joined.map(|(node, ip)| (node, SocketAddr::new(ip, ETCD_CLIENT_PORT))).collect();
    for node in cluster.assets.cluster.controllers() {
        let address = match cx.machines() {
            Some(machines) => {
                machines.forward(&[node], ETCD_CLIENT_PORT, 0).map_err(CommandError::from_cause)?
            }
            None => node.at(ETCD_CLIENT_PORT),
        };
        addresses.insert(node.name.clone(), address);
    }
    Ok(addresses)
}

pub async fn members(cx: &Context, cluster: &str) -> Result<Members, CommandError> {
    Ok(Members::new(&addresses(cx, cluster).await?, &credentials(cx, cluster)?))
}
