//! The list of the agent's parts. Each has a name, the input at whose change it restarts, and the function that runs it. A part
//! without an input does not run.

use std::net::IpAddr;

use kayak_core::base::chain::chain;
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::base::ports::ETCD_CLIENT_PORT;
use kayak_core::node::{Frontend, NodeConfig};

use super::Agent;
use crate::agent::metrics;
use crate::control_plane::etcd::LocalMember;
use crate::control_plane::{approver, backups, certificates, checkpoint, leases};
use crate::membership::role::Role;
use crate::membership::{controllers, remote_members, replicas, role, settings};
use crate::network::api_address::{self, ApiAddress};
use crate::network::vip::Vip;
use crate::network::{address, load_balancer, nat_exemption, pod_network, policies, services, vip};
use crate::node::databases::Databases;
use crate::node::devices::Devices;
use crate::node::{crash_loop, disk, images, packages, programs, registration};
use crate::status::StatusStore;
use crate::system::content::Digests;

pub(super) const VIRTUAL_ADDRESS: &str = "virtual address";

impl Agent {
    /// Starts the parts that come first, so that clients of the API wait for an API server instead of being refused.
    pub(super) fn start_load_balancer(&mut self, config: &NodeConfig) {
        self.runner.part_with_tasks("api address", ApiAddress::of(config), api_address::start);
        self.runner.part_with_tasks("load balancer", frontends(config), |frontends, status, tasks| {
            load_balancer::start(frontends, &self.controllers.subscribe(), &self.clients, status, tasks);
        });
    }

    /// Starts the parts that run before anything is written: the node may have started on a full disk.
    pub(super) fn start_before_preparation(&mut self, config: &NodeConfig) {
        let (runner, peers) = (&mut self.runner, self.controllers.subscribe());
        runner.part("NAT exemption", Some(config.clone()), |config, status| {
            nat_exemption::run(config, peers, status)
        });
        runner.part("disk reserve", Some(config.controller.is_some()), disk::keep_reserve);
    }

    pub(super) fn start_after_preparation(&mut self, config: &NodeConfig) {
        let runner = &mut self.runner;
        runner.part("devices", Some(()), |(), status| async {
            if let Some(devices) = Devices::of_node() {
                devices.follow(status).await;
            }
        });
        runner.part("packages", Some(config.packages.clone()), packages::run);
        runner.part("crash loops", Some(()), |(), _| crash_loop::run());
    }

    pub(super) fn start_node_parts(&mut self, config: &NodeConfig, digests: &Digests) {
        let (runner, node, controllers) = (&mut self.runner, &config.name, &self.controllers);
        let digest = |file: &String| digests.get(file).cloned().flatten();
        let addresses = (config.addresses().collect(), config.interface.clone());
        runner.part("address", Some(addresses), watch_addresses);
        runner.part("pod network", Some(config.clone()), pod_network::keep);
        runner.part_with_tasks("NetworkPolicies", policies::Settings::of(config), policies::start);
        runner.part("copies of databases", Some(()), |(), status| Databases::of_node().keep_copies(status));
        runner.part("certificates", Some(config.controller.is_some()), certificates::run);
        let image_server = config.controller.as_ref().and_then(|controller| controller.images);
        runner.part("image mirrors", Some(image_server), images::mirrors::run);
        runner.part("registration", Some(node.clone()), registration::run);
        runner.part("services", Some(services::Settings::of(config)), services::run);
        runner.part("metrics", config.metrics.then(|| config.clone()), metrics::run);
        runner.part("checkpointed pods", Some(config.clone()), checkpoint::keep_user_pods);
        runner.part("controllers", Some(config.kubeconfig.clone()), |kubeconfig, _| {
            controllers::run(kubeconfig, controllers.clone())
        });
        let member = config.candidate.as_ref().and_then(|candidate| digest(&candidate.member_file));
        runner.part("role", Role::of(config).map(|role| (role, member)), |(role, _), status| {
            role::run(role, status)
        });
        let vip = Vip::of(config).map(|vip| (vip, digest(&config.kubeconfig)));
        runner.part(VIRTUAL_ADDRESS, vip, |(vip, _), status| {
            vip::run(vip, status, self.is_stopping.subscribe())
        });

        let joined = || config.joined.then(|| node.clone());
        runner.part("settings", joined(), |_, status| settings::run(status));
        runner.part("programs", joined(), programs::joined::run);
        runner.part("cluster CA", joined(), role::authority::run);
    }

    /// Starts the parts of a controller. They restart together, also for a new kubeconfig: some keep a client.
    pub(super) fn start_controller_parts(&mut self, config: &NodeConfig, digests: &Digests) {
        let input = (config.clone(), digests.get(&config.kubeconfig).cloned());
        self.runner.part_with_tasks("control plane", input, |(config, _), status, tasks| {
            let Some(controller) = &config.controller else {
                status.no_checkpoints();
                status.etcd(None);
                status.etcd_conditions(Vec::new());
                return;
            };
            let (kubeconfig, node, peers) = (&config.kubeconfig, &config.name, self.controllers.subscribe());
            let member = LocalMember::new(node, &controller.etcd);
            tasks.spawn(services::controller::run(config.clone(), member.client(), status.clone()));
            tasks.spawn(member.run((config.address, ETCD_CLIENT_PORT).into(), status.clone()));
            tasks.spawn(remote_members::run(config.clone(), peers.clone(), status.clone()));
            // If nodes may be promoted, only the API knows the number of controllers.
            if controller.signer.is_some() || config.candidate.is_some() {
                tasks.spawn(replicas::run(kubeconfig.clone(), peers, status.clone()));
            }
            if let Some(address) = controller.images {
                tasks.spawn(images::server::run(address, kubeconfig.clone(), status.clone()));
            }
            tasks.spawn(backups::run(status.clone()));
            tasks.spawn(approver::run(kubeconfig.clone(), controller.clone(), status.clone()));
            tasks.spawn(leases::run(kubeconfig.clone(), node.clone(), status.clone()));
            if let Some(reserve) = controller.reserve.clone() {
                tasks.spawn(checkpoint::reserve_room(node.clone(), reserve, status.clone()));
            }
            tasks.spawn(checkpoint::run(config.clone(), status.clone()));
        });
    }
}

/// Returns the frontends without their peers: running frontends get those from `Controllers`.
fn frontends(config: &NodeConfig) -> Vec<Frontend> {
    let mut frontends = config.frontends.clone();
    for frontend in frontends.iter_mut().filter(|frontend| frontend.component == KUBE_APISERVER) {
        frontend.peers.clear();
    }
    frontends
}

async fn watch_addresses((addresses, link): (Vec<IpAddr>, Option<String>), status_store: StatusStore) {
    let Err(error) = address::follow(&addresses, link.as_deref(), &status_store).await;
    let reason = chain(&error);
    status_store.trouble("address", &format!("The agent cannot watch the node's address: {reason}."));
}
