//! Tests with real etcd members on addresses of this machine's loopback.
//!
//! They need the etcd that `kayak bundle build` leaves in the cache; run them with `--ignored`.

mod maintenance;
mod proxy;

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use futures::future::{join_all, select_all};
use kayak_core::base::paths::ETCD_DATA_DIR;
use kayak_core::base::ports::ETCD_CLIENT_PORT;
use kayak_core::cluster::{Cluster, Images, MachineFacts};
use kayak_core::config::Config;
use kayak_core::node::{MemberStatus, Status};
use kayak_core::pki::{Authority, KeyStore, Pair, Secret, certificates};
use kayak_core::render::component;
use kayak_core::render::component::etcd::Order;
use rcgen::{CertificateParams, KeyPair, SanType};
use serde_json::json;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use super::{Client, Controllers, Credentials, LocalMember, MemberFiles};
use crate::client::tls::Identity;
use crate::entry::member::{self, Options};
use crate::status::StatusStore;
use crate::testing::authority;

/// etcd does not add or promote members for 5 s after one joined.
const TIMEOUT: Duration = Duration::from_secs(40);
/// Each cluster has its own addresses: the tests mostly wait, so they run at the same time.
static CLUSTERS: AtomicU8 = AtomicU8::new(0);

#[tokio::test]
#[ignore = "needs a built bundle"]
async fn members_join_and_rejoin_after_losing_their_data() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = nodes(root.path(), 3);

    // No node may bootstrap a cluster, so all wait.
    nodes.iter_mut().for_each(Node::start);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(nodes.iter().all(|node| !node.has_data()));

    // The first one bootstraps, and the others are learners at the same time.
    fs::write(&nodes[0].options.files.bootstrap, "").unwrap();
    let learners = |member: &MemberStatus| member.members.iter().filter(|member| member.learner).count();
    let two_learners = nodes[1..].iter().map(|node| Box::pin(node.wait(move |member| learners(member) == 2)));
    timeout(TIMEOUT, select_all(two_learners)).await.expect("two learners at a time");
    let before = all_vote(&nodes).await;
    assert_eq!(before.len(), 3);
    for node in &nodes {
        let files = &node.options.files;
        assert!(files.joined.exists() && !files.bootstrap.exists(), "{}", node.options.name);
    }
    nodes[0].client().put("key", "value").await.unwrap();

    // One loses its data, and joins again as another member.
    nodes[1].kill().await;
    nodes[1].lose_data();
    nodes[1].start();
    let again = all_vote(&nodes).await;
    assert_eq!(again.intersection(&before).count(), 2, "{before:?} became {again:?}");
    assert!(nodes[1].has_key().await);
    // The others write the promotion to disk with the next entry only. If they were killed before, they would wait for
    // the member that lost its data.
    nodes[0].client().put("key", "value").await.unwrap();

    // The first one loses its data while the others are down, and waits for them.
    for node in &mut nodes {
        node.kill().await;
    }
    nodes[0].lose_data();
    nodes[0].start();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!nodes[0].has_data(), "it bootstrapped another cluster");
    nodes[1..].iter_mut().for_each(Node::start);
    let last = all_vote(&nodes).await;
    assert_eq!(last.intersection(&again).count(), 2, "{again:?} became {last:?}");
    assert!(nodes[0].has_key().await);
}

/// Two of three members are lost for good; then all three, and one is restored from a snapshot of another.
#[tokio::test]
#[ignore = "needs a built bundle"]
async fn last_member_recovers_the_cluster_and_others_rejoin() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = nodes(root.path(), 3);
    fs::write(&nodes[0].options.files.bootstrap, "").unwrap();
    nodes.iter_mut().for_each(Node::start);
    let before = all_vote(&nodes).await;
    nodes[0].client().put("key", "value").await.unwrap();
    // `--force-new-cluster` drops entries that are in the log only.
    nodes[0].client().commit().await;

    for node in &mut nodes {
        node.kill().await;
    }
    nodes[1].order(Order::Discard);
    nodes[2].lose_data();
    nodes[0].order(Order::Alone);
    start_alone(&mut nodes[0]).await;
    nodes[1..].iter_mut().for_each(Node::start);
    let recovered = all_vote(&nodes).await;
    assert_eq!(recovered.intersection(&before).count(), 1, "{before:?} became {recovered:?}");
    assert!(nodes[1].has_key().await && nodes[2].has_key().await);
    assert!(nodes[1].options.files.data_dir.join("before/wal").exists(), "no backup");

    nodes[1].member().with_others().unwrap().save_snapshot(&nodes[0].options.files.snapshot).await.unwrap();
    for node in &mut nodes {
        node.kill().await;
    }
    for (node, order) in [(1, Order::Discard), (2, Order::Discard), (0, Order::Restore)] {
        nodes[node].order(order);
    }
    start_alone(&mut nodes[0]).await;
    nodes[1..].iter_mut().for_each(Node::start);
    let restored = all_vote(&nodes).await;
    assert!(restored.is_disjoint(&recovered), "{recovered:?} became {restored:?}");
    assert!(nodes[2].has_key().await);
}

#[tokio::test]
#[ignore = "needs a built bundle"]
async fn member_joins_after_an_outage_and_the_first_one_is_removed() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = nodes(root.path(), 4);
    fs::write(&nodes[0].options.files.bootstrap, "").unwrap();
    nodes[..3].iter_mut().for_each(Node::start);
    let before = all_vote(&nodes[..3]).await;
    nodes[0].client().put("key", "value").await.unwrap();

    nodes[2].kill().await;
    nodes[3].start();
    // etcd adds no member while a voter is down.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!nodes[3].options.files.joined.exists());
    nodes[2].start();
    let four = all_vote(&nodes).await;
    assert!(before.is_subset(&four), "{before:?} became {four:?}");

    let first = nodes[0].wait(|member| !member.id.is_empty()).await.id;
    let first = u64::from_str_radix(&first, 16).unwrap();
    nodes[0].kill().await;
    let removed = async {
        let other = nodes[1].client();
        while !other.members().await.is_ok_and(|left| left.iter().all(|member| member.id != first)) {
            // Calls fail while the members elect another leader.
            let _retried = other.remove(first).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, removed).await.unwrap();
    let left = all_vote(&nodes[1..]).await;
    assert!(left.is_subset(&four) && left.len() == 3, "{four:?} became {left:?}");
    assert!(nodes[3].has_key().await);
}

/// Starts a member, and waits until it is the only one and its order is done.
async fn start_alone(node: &mut Node) {
    node.start();
    let only = |member: &MemberStatus| member.healthy && member.members.len() == 1;
    timeout(TIMEOUT, node.wait(only)).await.unwrap_or_else(|_| panic!("{:#?}", node.status_store.status()));
    assert!(!node.options.files.order.exists(), "the next start would repeat the order");
}

/// Waits until all members agree that exactly these vote. Returns their ids.
async fn all_vote(nodes: &[Node]) -> BTreeSet<String> {
    let settled = |member: &MemberStatus| {
        let vote = member.members.iter().filter(|member| !member.learner).count();
        member.healthy && vote == nodes.len() && vote == member.members.len()
    };
    // A member without contact to the others has an outdated list.
    let agreed = async {
        loop {
            let members = join_all(nodes.iter().map(|node| node.wait(settled))).await;
            let ids = |member: &MemberStatus| -> BTreeSet<_> {
                member.members.iter().map(|member| member.id.clone()).collect()
            };
            let (first, own) = (ids(&members[0]), members.iter().map(|member| member.id.clone()).collect());
            if members.iter().all(|member| ids(member) == first) && first == own {
                return first;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let found = timeout(TIMEOUT, agreed).await;
    found.unwrap_or_else(|_| {
        panic!("{:#?}", nodes.iter().map(|node| node.status_store.status()).collect::<Vec<_>>())
    })
}

/// One node: its files, its kubelet, and the part of its agent that monitors the member.
struct Node {
    options: Options,
    status_store: StatusStore,
    tasks: JoinSet<()>,
    container: Option<AbortHandle>,
}

impl Node {
    fn member(&self) -> LocalMember {
        let Options { name, files, credentials, .. } = self.options.clone();
        let address = SocketAddr::new(name.parse().unwrap(), ETCD_CLIENT_PORT);
        LocalMember { node: name, address, credentials, files }
    }

    fn client(&self) -> Client {
        self.member().client()
    }

    async fn has_key(&self) -> bool {
        self.client().read("key").await.unwrap().is_some()
    }

    /// Starts the container, and again each time it ends.
    fn start(&mut self) {
        let options = self.options.clone();
        self.container = Some(self.tasks.spawn(async move {
            loop {
                let command = member::command(&options).await.unwrap();
                let log = options.files.data_dir.with_extension("log");
                let log = fs::File::options().create(true).append(true).open(log).unwrap();
                let mut etcd = tokio::process::Command::new(&command[0]);
                etcd.args(&command[1..]).stdout(Stdio::null()).stderr(log).kill_on_drop(true);
                let mut etcd = etcd.spawn().unwrap();
                etcd.wait().await.unwrap();
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }));
    }

    async fn kill(&mut self) {
        // `kill_on_drop` kills the process with the task.
        self.container.take().unwrap().abort();
        let gone = |status: &Status| status.etcd.as_ref().is_some_and(|member| member.id.is_empty());
        timeout(TIMEOUT, self.status_store.wait(gone)).await.unwrap();
    }

    fn lose_data(&self) {
        fs::remove_dir_all(self.options.files.data_dir.join("member")).unwrap();
    }

    fn has_data(&self) -> bool {
        self.options.files.state().unwrap().has_data
    }

    fn order(&self, order: Order) {
        fs::write(&self.options.files.order, order.word()).unwrap();
    }

    async fn wait(&self, desired: impl Fn(&MemberStatus) -> bool) -> MemberStatus {
        let status = self.status_store.wait(|status| status.etcd.as_ref().is_some_and(&desired)).await;
        status.etcd.unwrap()
    }
}

fn nodes(root: &Path, count: u8) -> Vec<Node> {
    let cluster = cluster(count);
    let keys = keys(&cluster);
    let etcd = etcd();
    let controllers: Controllers =
        cluster.nodes.iter().map(|node| (node.name.clone(), node.address)).collect();
    let node = |node: &kayak_core::cluster::Node| {
        let root = root.join(&node.name);
        fs::create_dir(&root).unwrap();
        let files = MemberFiles::below(&root);
        fs::write(&files.controllers, json!(controllers).to_string()).unwrap();
        let component = component::member(&cluster, node, &keys).unwrap();
        for (name, content) in &component.secrets {
            fs::write(root.join(name), content.expose()).unwrap();
        }
        // All nodes share this machine's loopback and file system.
        let local = |argument: &String| {
            argument
                .replace("https://127.0.0.1:2379,", "")
                .replace(ETCD_DATA_DIR, &files.data_dir.display().to_string())
                .replace("/etc/kubernetes/secrets/etcd", &root.display().to_string())
        };
        let is_own = |argument: &&String| !argument.starts_with("--listen-metrics-urls");
        let mut command: Vec<_> = component.command.iter().filter(is_own).map(local).collect();
        command[0] = etcd.display().to_string();
        let file = |name: &str| root.join(name);
        let identity = Identity { cert: file("health-client.crt"), key: file("health-client.key") };
        let credentials = Credentials { ca: file("ca.crt"), identity };
        let options = Options { name: node.name.clone(), files, credentials, command };
        let mut node =
            Node { options, status_store: StatusStore::new(), tasks: JoinSet::new(), container: None };
        let (member, status_store) = (node.member(), node.status_store.clone());
        node.tasks.spawn(async move { match member.monitor(&status_store).await {} });
        node
    };
    cluster.nodes.iter().map(node).collect()
}

/// Returns a cluster whose nodes have their addresses as names, so that no hosts file is needed.
fn cluster(count: u8) -> Cluster {
    let name = String::from("image");
    let images = Images {
        add_ons: [].into(),
        kubernetes_version: "v1.36.3".into(),
        node: name.clone(),
        kubernetes: name.clone(),
        etcd: name.clone(),
        coredns: name.clone(),
        flannel: name.clone(),
        pause: name,
    };
    let config = Config::parse(&format!("controllers: {count}")).unwrap();
    let mut cluster = Cluster::resolve(config, "", images, &MachineFacts::default()).unwrap();
    let network = CLUSTERS.fetch_add(1, Ordering::Relaxed);
    for (index, node) in (1..).zip(&mut cluster.nodes) {
        node.address = [127, 77, network, index].into();
        node.name = node.address.to_string();
    }
    cluster
}

fn keys(cluster: &Cluster) -> KeyStore {
    let authority = authority();
    let specs = certificates(cluster).into_iter().filter(|spec| spec.authority == Authority::Etcd);
    let issue = |spec: kayak_core::pki::CertificateSpec| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(spec.names).unwrap();
        params.subject_alt_names.extend(spec.addresses.into_iter().map(SanType::IpAddress));
        let certificate = params.signed_by(&key, &authority).unwrap().pem();
        (spec.id, Pair { certificate, key: Secret::new(key.serialize_pem()) })
    };
    let mut pairs: std::collections::BTreeMap<_, _> = specs.map(issue).collect();
    let ca = Pair { certificate: authority.pem(), key: Secret::new(String::new()) };
    pairs.insert(Authority::Etcd.id().into(), ca);
    KeyStore { pairs, ..KeyStore::default() }
}

/// The newest etcd in the cache of builds.
fn etcd() -> PathBuf {
    let var = |name| std::env::var_os(name).map(PathBuf::from);
    let home = || var("XDG_CACHE_HOME").or_else(|| Some(var("HOME")?.join(".cache")));
    let cache = var("KAYAK_CACHE_DIR").or_else(|| Some(home()?.join("kayak"))).unwrap();
    let builds = fs::read_dir(cache.join("build/etcd")).expect("needs a built bundle");
    let built = builds.map(|build| build.unwrap().path().join("etcd")).filter(|path| path.is_file());
    built.max_by_key(|path| path.metadata().unwrap().modified().unwrap()).expect("needs a built bundle")
}
