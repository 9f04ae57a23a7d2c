//! The other controllers: as configured, as the API reported last, and kept on disk, so that a node finds an API server
//! when it starts.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use kayak_core::base::names::{CONTROLLERS_CONFIG_MAP, KUBE_APISERVER};
use kayak_core::cluster::Moved;
use kayak_core::node::NodeConfig;
use tokio::sync::watch;

use crate::client::mirror;
use crate::network::load_balancer::{self, Peers};
use crate::status::StatusStore;
use crate::system::files;

const SUBJECT: &str = "controllers";
const FILE_SUBJECT: &str = "controllers on disk";

/// Node name to the agent's frontend for its API servers.
type Frontends = BTreeMap<String, SocketAddr>;

#[derive(Debug, Default)]
struct Known {
    /// This node's name and address, to leave it out.
    node: String,
    address: Option<IpAddr>,
    /// From the node's configuration, which `kayak up` rewrites.
    configured: Peers,
    /// From the API, in this run of the agent or an earlier one.
    reported: Frontends,
    moved: Vec<Moved>,
    /// Whether `reported` is newer than `configured`.
    is_report_newer: bool,
}

impl Known {
    /// Returns the other controllers. Until the API reports, either source may be outdated, so both are used: the load
    /// balancer ignores a controller that does not answer.
    fn peers(&self) -> Peers {
        let reported = self.reported.iter().map(|(node, at)| {
            (SocketAddr::new(Moved::correct(&self.moved, node, at.ip()), at.port()), node.clone())
        });
        let configured = self.configured.clone().into_iter().filter(|_| !self.is_report_newer);
        let is_other =
            |(address, node): &(SocketAddr, String)| *node != self.node && Some(address.ip()) != self.address;
        reported.chain(configured).filter(is_other).collect()
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Controllers {
    known: Arc<Mutex<Known>>,
    peers: watch::Sender<Peers>,
    path: PathBuf,
    status_store: StatusStore,
}

impl Controllers {
    /// Starts with the report on the disk.
    pub(crate) fn load(path: &Path, status_store: &StatusStore) -> Self {
        let reported = files::read_json(path).unwrap_or_else(|error| {
            let sentence = format!("The list of controllers on the disk is lost: {error}.");
            status_store.trouble(FILE_SUBJECT, &sentence);
            None
        });
        let known = Known { reported: reported.unwrap_or_default(), ..Known::default() };
        let peers = watch::Sender::new(known.peers());
        let known = Arc::new(Mutex::new(known));
        Self { known, peers, path: path.to_owned(), status_store: status_store.clone() }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Peers> {
        self.peers.subscribe()
    }

    pub(crate) fn configure(&self, config: &NodeConfig) {
        let frontends = config.frontends.iter().filter(|frontend| frontend.component == KUBE_APISERVER);
        let configured: Peers = frontends.flat_map(load_balancer::peers).collect();
        self.change(|known| {
            // All addresses may have changed at once. Then the API is not where its last report says.
            known.is_report_newer &= known.configured == configured;
            known.configured = configured;
            known.moved.clone_from(&config.moved);
            known.node.clone_from(&config.name);
            known.address = Some(config.address);
        });
    }

    /// Takes over the content of the ConfigMap, and writes it to the disk.
    fn report(&self, data: BTreeMap<String, String>) {
        let (reported, malformed) = parse(data);
        if malformed.is_empty() {
            self.status_store.resolved(SUBJECT);
        } else {
            let sentence = format!(
                "The ConfigMap `{CONTROLLERS_CONFIG_MAP}` has malformed addresses: {}; `kayak up --revert \
                 {CONTROLLERS_CONFIG_MAP}` repairs it.",
                malformed.join(", ")
            );
            self.status_store.trouble(SUBJECT, &sentence);
        }
        // A cluster always has a controller, so an empty ConfigMap is wrong.
        if reported.is_empty() {
            return;
        }
        let written = self.write(&reported);
        self.change(|known| {
            known.reported = reported;
            known.is_report_newer = true;
        });
        match written {
            Ok(()) => self.status_store.resolved(FILE_SUBJECT),
            Err(error) => {
                let sentence = format!("The list of controllers cannot be kept for a restart: {error}.");
                self.status_store.trouble(FILE_SUBJECT, &sentence);
            }
        }
    }

    fn write(&self, reported: &Frontends) -> io::Result<()> {
        // A map of names and addresses can always be serialized.
        let text = serde_json::to_vec_pretty(reported).unwrap_or_default();
        if files::read_if_exists(&self.path).is_ok_and(|now| now.is_some_and(|now| now == text)) {
            return Ok(());
        }
        files::write(&self.path, &text)
    }

    fn change(&self, change: impl FnOnce(&mut Known)) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut known);
        let now = known.peers();
        self.peers.send_if_modified(|peers| {
            let changed = *peers != now;
            if changed {
                tracing::info!(peers = ?now, "the other controllers");
                *peers = now;
            }
            changed
        });
    }
}

/// Returns the addresses, and the malformed entries.
fn parse(data: BTreeMap<String, String>) -> (Frontends, Vec<String>) {
    let (mut frontends, mut malformed) = (Frontends::new(), Vec::new());
    for (node, text) in data {
        match text.trim().parse() {
            Ok(address) => drop(frontends.insert(node, address)),
            Err(_) => malformed.push(format!("`{node}: {text}`")),
        }
    }
    (frontends, malformed)
}

/// Follows the ConfigMap.
pub(crate) async fn run(kubeconfig: String, controllers: Controllers) {
    let mut map = mirror::config_map(&kubeconfig, CONTROLLERS_CONFIG_MAP, &controllers.status_store);
    loop {
        controllers.report(map.next().await.pop().unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::node_config;

    fn data(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
        entries.iter().map(|(node, address)| ((*node).to_owned(), (*address).to_owned())).collect()
    }

    /// The configuration of `cp-1` with these peers.
    fn config(peers: &[(&str, &str)]) -> NodeConfig {
        let frontend = kayak_core::node::Frontend {
            component: KUBE_APISERVER.into(),
            own: vec![],
            shared: vec![],
            peers: peers.iter().map(|(node, at)| ((*node).to_owned(), at.parse().unwrap())).collect(),
            port: 6443,
            ready_path: "/readyz".into(),
            server_name: "kubernetes".into(),
            ca_file: "/nonexistent".into(),
        };
        NodeConfig { frontends: vec![frontend], ..node_config() }
    }

    fn peers(controllers: &Controllers) -> Vec<String> {
        let peers = controllers.subscribe().borrow().clone();
        peers.into_iter().map(|(address, node)| format!("{node} {address}")).collect()
    }

    #[test]
    fn report_of_the_api_replaces_older_sources() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("lib/controllers.json");
        let status_store = StatusStore::new();
        let controllers = Controllers::load(&path, &status_store);
        controllers.configure(&config(&[("cp-2", "10.0.0.3:6443")]));
        assert_eq!(peers(&controllers), ["cp-2 10.0.0.3:6443"]);
        controllers.report(data(&[
            ("cp-1", "10.0.0.2:6443"),
            ("cp-3", "10.0.0.4:6443"),
            ("renamed", "10.0.0.2:6443"),
        ]));
        assert_eq!(peers(&controllers), ["cp-3 10.0.0.4:6443"], "without this node");

        // After a restart, the configuration may be older or newer than the file.
        let controllers = Controllers::load(&path, &status_store);
        controllers.configure(&config(&[("cp-2", "10.0.0.3:6443"), ("cp-3", "10.0.0.9:6443")]));
        assert_eq!(peers(&controllers), ["cp-2 10.0.0.3:6443", "cp-3 10.0.0.4:6443", "cp-3 10.0.0.9:6443"]);
        controllers.report(data(&[("cp-1", "10.0.0.2:6443"), ("cp-3", "10.0.0.9:6443")]));
        assert_eq!(peers(&controllers), ["cp-3 10.0.0.9:6443"]);
        // The same configuration again changes nothing.
        controllers.configure(&config(&[("cp-2", "10.0.0.3:6443"), ("cp-3", "10.0.0.9:6443")]));
        assert_eq!(peers(&controllers), ["cp-3 10.0.0.9:6443"]);
        controllers.configure(&config(&[("cp-3", "10.1.0.9:6443")]));
        assert_eq!(peers(&controllers), ["cp-3 10.0.0.9:6443", "cp-3 10.1.0.9:6443"]);
        assert_eq!(Controllers::load(&path, &status_store).known.lock().unwrap().reported.len(), 2);
    }

    #[test]
    fn outdated_report_does_not_replace_the_address_that_the_user_has_named() {
        let root = tempfile::tempdir().unwrap();
        let controllers = Controllers::load(&root.path().join("controllers.json"), &StatusStore::new());
        let moved = vec![Moved { node: "cp-2".into(), from: [10, 0, 0, 3].into(), to: [10, 1, 0, 3].into() }];
        controllers.configure(&NodeConfig { moved, ..config(&[]) });
        for (reported, used) in
            [("10.0.0.3:6443", "cp-2 10.1.0.3:6443"), ("10.2.0.3:6443", "cp-2 10.2.0.3:6443")]
        {
            controllers.report(data(&[("cp-2", reported)]));
            assert_eq!(peers(&controllers), [used]);
        }
    }

    #[tokio::test]
    async fn malformed_address_is_reported_and_missing_config_map_changes_nothing() {
        let root = tempfile::tempdir().unwrap();
        let status_store = StatusStore::new();
        let controllers = Controllers::load(&root.path().join("controllers.json"), &status_store);
        controllers.configure(&config(&[]));
        controllers.report(data(&[("cp-2", "10.0.0.3:6443"), ("cp-3", "cp-3:6443")]));
        assert_eq!(peers(&controllers), ["cp-2 10.0.0.3:6443"]);
        let status = status_store.wait(|status| !status.troubles.is_empty()).await;
        assert!(status.troubles[0].contains("`cp-3: cp-3:6443`"), "{:?}", status.troubles);
        controllers.report(BTreeMap::new());
        assert_eq!(peers(&controllers), ["cp-2 10.0.0.3:6443"]);
        status_store.wait(|status| status.troubles.is_empty()).await;
    }

    #[tokio::test]
    async fn damaged_file_is_reported_until_it_is_replaced() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("controllers.json");
        std::fs::write(&path, "{").unwrap();
        let status_store = StatusStore::new();
        let controllers = Controllers::load(&path, &status_store);
        let status = status_store.wait(|status| !status.troubles.is_empty()).await;
        assert!(status.troubles[0].contains("failed to parse"), "{:?}", status.troubles);
        controllers.report(data(&[("cp-2", "10.0.0.3:6443")]));
        status_store.wait(|status| status.troubles.is_empty()).await;
        assert_eq!(files::read_json::<Frontends>(&path).unwrap().unwrap().len(), 1);
    }
}
