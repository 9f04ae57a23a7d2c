//! The components of a cluster, one file each. [`crate::render::workload`] renders them as pods and workloads.

mod apiserver;
mod controller_manager;
pub(crate) mod coredns;
mod elected;
pub mod etcd;
mod flags;
pub mod flannel;
mod local_path;
pub(crate) mod metrics_server;
pub(crate) mod network;
mod proxy;
mod skipper;
mod spec;

pub(crate) use flags::{STRONG_CIPHERS, set_flags};
pub(crate) use spec::STARTUP_WAIT;
pub use spec::{Component, Entry, Env, HostDir, HostFile, Probe, Probes, Workload};

use flags::set_flag;

use crate::base::names::{KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER};
use crate::base::ports::SCHEDULER_PORT;
use crate::cluster::{Cluster, Node};
use crate::config::{ADD_ONS, AddOn};
use crate::object::Object;
use crate::pki::{KeyStore, MissingKey};

/// The self-hosted control plane, in start order.
pub fn control_plane(cluster: &Cluster, keys: &KeyStore) -> Result<Vec<Component>, MissingKey> {
    let components = [
        apiserver::component(cluster, keys)?,
        controller_manager::component(cluster, keys)?,
        elected::component(cluster, keys, KUBE_SCHEDULER, SCHEDULER_PORT, &[])?,
    ];
    Ok(components.map(|component| with_settings(cluster, component)).into())
}

/// The temporary control plane.
pub fn temporary(cluster: &Cluster, keys: &KeyStore) -> Result<Vec<Component>, MissingKey> {
    let mut components = control_plane(cluster, keys)?;
    for component in &mut components {
        for (name, value) in temporary_flags(component.name) {
            set_flag(&mut component.command, name, &[value]);
        }
    }
    Ok(components)
}

/// The flags, by name and value, that only the temporary control plane has.
pub fn temporary_flags(component: &str) -> &'static [(&'static str, &'static str)] {
    match component {
        KUBE_APISERVER => &apiserver::TEMPORARY_FLAGS,
        KUBE_CONTROLLER_MANAGER => &controller_manager::TEMPORARY_FLAGS,
        _ => &[],
    }
}

/// A controller's etcd member.
pub fn member(cluster: &Cluster, node: &Node, keys: &KeyStore) -> Result<Component, MissingKey> {
    Ok(with_settings(cluster, etcd::component(cluster, node, keys)?))
}

/// Applies the profile, then the configuration.
fn with_settings(cluster: &Cluster, component: Component) -> Component {
    let profile = cluster.config.profile.overrides(component.name);
    let config = cluster.config.components.of(component.name);
    component.overridden(&profile).overridden(&config)
}

/// The components that run as DaemonSets and Deployments.
pub fn self_hosted(cluster: &Cluster, keys: &KeyStore) -> Result<Vec<Component>, MissingKey> {
    let mut components = control_plane(cluster, keys)?;
    let mut others = vec![proxy::component(cluster, keys)?, coredns::component(cluster, keys)?];
    if let Some(network) = cluster.pod_network() {
        others.insert(1, (network.component)(cluster, keys)?);
    }
    others.extend(add_ons(cluster, keys)?.into_iter().map(|(component, _)| component));
    components.extend(others.into_iter().map(|component| with_settings(cluster, component)));
    Ok(components)
}

/// The add-ons that are enabled, each with its other objects.
pub fn add_ons(cluster: &Cluster, keys: &KeyStore) -> Result<Vec<(Component, Vec<Object>)>, MissingKey> {
    let mut all = Vec::new();
    for (add_on, name, _) in ADD_ONS {
        let Some(image) = cluster.images.add_ons.get(name) else { continue };
        all.push(match add_on {
            AddOn::LocalPath => (local_path::component(cluster, image, keys)?, local_path::objects()),
            AddOn::MetricsServer => (metrics_server::component(image, keys)?, metrics_server::objects(keys)?),
            AddOn::Skipper => (skipper::component(image, keys)?, skipper::objects()),
        });
    }
    Ok(all)
}

/// The components' service accounts, rights and Services.
pub fn extra_objects(cluster: &Cluster) -> Vec<Object> {
    let network = cluster.pod_network().map_or_else(Vec::new, |network| (network.objects)());
    [coredns::objects(cluster), proxy::objects(), network].into_iter().flatten().collect()
}
