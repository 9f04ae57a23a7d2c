//! The pod network implementations, and all that the rest of kayak has to know of them.
//!
//! To add one, describe it as a [`PodNetwork`] in a file below [`crate::render::component`], and list it in [`ALL`]. The configuration
//! gets a value of [`NetworkProvider`] and settings in `components`, and [`crate::cluster::Images`] gets its image.

use crate::cluster::Cluster;
use crate::config::NetworkProvider;
use crate::node::PodNetworkConfig;
use crate::object::Object;
use crate::render::access::is_policy_binding;
use crate::render::component::flannel;
pub use crate::render::component::network::{PodNetwork, TunnelEndpoint};

pub const ALL: [&PodNetwork; 1] = [&flannel::NETWORK];

impl NetworkProvider {
    /// Returns `None` where the owner installs a pod network.
    pub fn pod_network(self) -> Option<&'static PodNetwork> {
        ALL.into_iter().find(|network| network.provider == self)
    }
}

impl Cluster {
    /// Returns `None` where the owner installs a pod network, which may come at any time or never.
    pub fn pod_network(&self) -> Option<&'static PodNetwork> {
        self.config.network.provider.pod_network()
    }

    /// Whether the agents enforce NetworkPolicies. A pod network that the owner installs has to do that itself.
    pub fn enforces_policies(&self) -> bool {
        self.pod_network().is_some() && self.config.network.policies
    }

    /// Returns why NetworkPolicies are not enforced, and what to do.
    pub fn ignored_policies(&self) -> Option<&'static str> {
        (self.pod_network().is_some() && !self.config.network.policies)
            .then_some("`network.policies` is `false`; change it with `kayak config edit`")
    }

    /// The same for a running cluster, which an earlier kayak may have rendered as `objects`.
    pub fn ignored_policies_of(&self, objects: &[Object]) -> Option<&'static str> {
        let is_outdated = self.enforces_policies() && !objects.iter().any(|it| is_policy_binding(&it.id()));
        self.ignored_policies().or(is_outdated.then_some("the cluster needs `kayak upgrade`"))
    }

    /// Bytes that tunnels between nodes take off the MTU. A single node reserves them too: its pods keep their MTU when
    /// the cluster grows.
    pub fn tunnel_overhead(&self) -> u32 {
        self.pod_network().map_or(0, |network| (network.tunnel_overhead)(self))
    }

    /// The UDP port at which nodes exchange encapsulated packets of pods.
    pub fn tunnel_port(&self) -> Option<u16> {
        let network = self.pod_network().filter(|_| self.has_other_nodes() && self.tunnel_overhead() > 0);
        network.map(|network| network.tunnel_port)
    }
}

impl PodNetworkConfig {
    pub fn implementation(&self) -> Option<&'static PodNetwork> {
        self.provider.pod_network()
    }

    /// The UDP port at which nodes exchange encapsulated packets of pods.
    pub fn tunnel_port(&self) -> Option<u16> {
        self.implementation().filter(|_| self.overhead > 0).map(|network| network.tunnel_port)
    }
}
