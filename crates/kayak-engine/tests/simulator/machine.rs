//! A simulated machine on which kayak runs as in `kayak up`: everything but the machine is real.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::chain::chain;
use kayak_core::base::names::{CONTROLLERS_CONFIG_MAP, JOINED_CONFIG_MAP};
use kayak_core::cluster::{Cluster, Images};
use kayak_core::config::Config;
use kayak_core::node::shutdown::StopMode;
use kayak_core::object::{Object, ObjectId};
use kayak_core::pki::{Authority, KeyStore};
use kayak_core::plan::{Named, Plan};
use kayak_core::render::assets::{Assets, Content};
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::driver::Cause;
use kayak_engine::event::Event;
use kayak_engine::operations::OperationError;
use kayak_engine::reconcile::execute::Executor;
use kayak_engine::reconcile::{Options, ReconcileError, decide, reconcile};
use kayak_engine::store::asset_dir::{self, Write};
use kayak_engine::store::keystore;
use serde_json::{Value, json};
use tempfile::TempDir;
use time::OffsetDateTime;
use tokio::task::JoinSet;

use crate::driver::{SimDriver, facts};
use crate::objects::{Key, Path, Stored};
use crate::sim::{Fault, Sim};
use crate::world::World;
use crate::{api, life};

/// How often the simulated node acts.
const TICK: Duration = Duration::from_secs(1);
/// The timeout of gates, longer than anything takes on the simulated node.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);

/// The arguments of `kayak up`.
#[derive(Debug, Clone, Default)]
pub(crate) struct UpRequest {
    /// The text of `cluster.yaml`.
    pub(crate) config: String,
    /// The version of the images.
    pub(crate) version: u32,
    pub(crate) named: Named,
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ending {
    Done,
    Killed,
    Failed(String),
}

/// A machine, and the directory in which kayak keeps a cluster's assets.
pub(crate) struct Machine {
    pub(crate) sim: Arc<Sim>,
    directory: TempDir,
    /// Where runs were interrupted.
    pub(crate) cuts: Vec<String>,
    /// The last renderings, which copies of the machine share: the same inputs give the same bytes.
    renderings: Arc<Mutex<VecDeque<(KeyStore, Assets)>>>,
    _life: JoinSet<()>,
}

impl Machine {
    pub(crate) fn new(world: World) -> Self {
        Self::with_tick(world, TICK)
    }

    pub(crate) fn with_tick(world: World, tick: Duration) -> Self {
        let sim = Arc::new(Sim::new(world));
        let mut life = JoinSet::new();
        let lives = Arc::clone(&sim);
        life.spawn(async move {
            loop {
                tokio::time::sleep(tick).await;
                lives.change(life::tick);
            }
        });
        // Assets are synced, which is slow on a disk.
        let memory = Utf8Path::new("/dev/shm");
        let directory = if memory.is_dir() { TempDir::new_in(memory) } else { TempDir::new() };
        let (directory, renderings) = (directory.unwrap(), Arc::default());
        Self { sim, directory, cuts: Vec::new(), renderings, _life: life }
    }

    /// A machine with a cluster that is up.
    pub(crate) async fn running(desired: &UpRequest) -> Self {
        let mut machine = Self::new(World::default());
        assert_eq!(machine.run(desired, None).await, Ending::Done);
        machine
    }

    pub(crate) fn copy(&self) -> Self {
        let renderings = Arc::clone(&self.renderings);
        let copy = Self { renderings, ..Self::new(self.sim.world().clone()) };
        for (path, content) in self.assets() {
            Write { path, content: Some(content) }.carry_out(&copy.kept()).unwrap();
        }
        copy
    }

    /// The asset directory.
    pub(crate) fn kept(&self) -> Utf8PathBuf {
        Utf8PathBuf::try_from(self.directory.path().join("assets")).unwrap()
    }

    pub(crate) fn assets(&self) -> BTreeMap<String, Content> {
        let (top, mut found, mut pending) = (self.kept(), BTreeMap::new(), vec![self.kept()]);
        while let Some(directory) = pending.pop().filter(|_| top.exists()) {
            for entry in directory.read_dir_utf8().unwrap() {
                let path = entry.unwrap().into_path();
                let name = path.strip_prefix(&top).unwrap().to_string();
                match path.read_link_utf8() {
                    Ok(target) => drop(found.insert(name, Content::Link(target.into_string()))),
                    Err(_) if path.is_dir() => pending.push(path),
                    Err(_) => drop(found.insert(name, Content::File(std::fs::read(path).unwrap()))),
                }
            }
        }
        found
    }

    pub(crate) fn keys(&self) -> KeyStore {
        asset_dir::read_keys(&self.kept()).unwrap()
    }

    pub(crate) async fn wait(&self, ticks: u32) {
        tokio::time::sleep(TICK * ticks).await;
    }

    /// Renders the assets with the kept keys and manual edits.
    pub(crate) fn render(&self, desired: &UpRequest) -> (Assets, BTreeMap<String, String>) {
        let (cluster, mut keys) = (cluster(desired), self.keys());
        if let Some(step) = desired.named.rotation {
            keystore::rotate(&mut keys, step, OffsetDateTime::now_utc()).unwrap();
        }
        // The files in the configuration stand for a CA that the cluster does not know.
        if cluster.config.pki.etcd_ca.is_some() {
            keys.pairs.remove(Authority::Etcd.id());
            keystore::ensure(&mut keys, &cluster, &BTreeMap::new(), OffsetDateTime::now_utc()).unwrap();
        }
        let mut renderings = self.renderings.lock().unwrap();
        let same = renderings.iter().find(|(known, assets)| *known == keys && assets.cluster == cluster);
        let (mut assets, issued) = if let Some((_, assets)) = same {
            (assets.clone(), BTreeMap::new())
        } else {
            let now = OffsetDateTime::now_utc();
            let issued = keystore::ensure(&mut keys, &cluster, &BTreeMap::new(), now).unwrap();
            let assets = Assets::render(&cluster, &keys).unwrap();
            renderings.truncate(3);
            renderings.push_front((keys, assets.clone()));
            (assets, issued)
        };
        assets.keep(&asset_dir::edited(&self.kept()).unwrap());
        (assets, issued)
    }

    pub(crate) fn handle(&self, assets: Assets) -> ClusterHandle {
        let Images { node, kubernetes, etcd, coredns, flannel, pause, add_ons, .. } =
            assets.cluster.images.clone();
        let bundle = [node, kubernetes, etcd, coredns, flannel, pause]
            .into_iter()
            .chain(add_ons.into_values())
            .collect();
        let driver = Arc::new(SimDriver { sim: Arc::clone(&self.sim), bundle });
        ClusterHandle::with_client(assets, driver, api::client(&self.sim))
    }

    /// The owner only names objects for removal that exist: kayak refuses other names as misspelled.
    fn named(&self, desired: &UpRequest) -> Named {
        let mut named = desired.named.clone();
        let world = self.sim.world();
        let exists = |name: &String| {
            let mut objects = world.node.iter().flat_map(|node| node.etcd.objects.keys());
            objects.any(|key| name.ends_with(&format!("/{}", key.name)))
        };
        named.remove.retain(exists);
        named
    }

    /// Plans without any change.
    pub(crate) async fn plan(&self, desired: &UpRequest) -> (ClusterHandle, Plan) {
        let (assets, issued) = self.render(desired);
        let handle = self.handle(assets);
        let decision = decide(&handle, &self.kept(), &issued, &self.named(desired)).await.unwrap();
        (handle, decision.plan)
    }

    /// Runs `kayak up`, to its end unless a fault is injected.
    pub(crate) async fn run(&mut self, desired: &UpRequest, fault: Option<(usize, Fault)>) -> Ending {
        self.operate(fault, async |machine| machine.up(desired).await).await
    }

    /// Runs an operation, to its end unless a fault is injected.
    pub(crate) async fn operate<T>(
        &mut self,
        fault: Option<(usize, Fault)>,
        operation: impl AsyncFnOnce(&Self) -> Result<T, Cause>,
    ) -> Ending {
        self.sim.begin(fault);
        let ending = tokio::select! {
            biased;
            () = self.sim.killed() => Ending::Killed,
            done = Box::pin(operation(self)) => match done {
                Ok(_) => Ending::Done,
                Err(error) => {
                    let is_unsafe = matches!(error.downcast_ref(), Some(ReconcileError::Unsafe(_)));
                    assert!(!is_unsafe, "interrupted {:?}; {error}", self.cuts);
                    Ending::Failed(chain(&*error))
                }
            },
        };
        if fault.is_some() {
            self.cuts.push(format!("{fault:?}: {ending:?} at {}", self.sim.point()));
        }
        ending
    }

    pub(crate) async fn up(&self, desired: &UpRequest) -> Result<bool, Cause> {
        let (assets, issued) = self.render(desired);
        let options = Options {
            stop_mode: StopMode::Graceful,
            directory: &self.kept(),
            issued: &issued,
            named: &self.named(desired),
            until: None,
            timeout: TIMEOUT,
            recorded: None,
            build_bundle: &|| Ok(()),
        };
        let report = |event: Event| self.sim.pass(&format!("{event:?}"));
        Ok(reconcile(&self.handle(assets), &options, &report).await?)
    }

    /// Runs an operation that makes its own plan.
    pub(crate) async fn execute<T>(
        &self,
        assets: Assets,
        operation: impl AsyncFnOnce(&Executor<'_>) -> Result<T, OperationError>,
    ) -> Result<T, Cause> {
        let (cluster, directory) = (&self.handle(assets), &self.kept());
        let report = &|event: Event| self.sim.pass(&format!("{event:?}"));
        match operation(&Executor { cluster, directory, report, timeout: TIMEOUT, stop_mode: StopMode::Now })
            .await
        {
            Err(OperationError::Plan(error)) => Err(error.into()),
            done => Ok(done?),
        }
    }

    /// Creates an object as a user does.
    pub(crate) fn create(&self, object: &Value) -> Key {
        let id = Object::new(object.clone()).unwrap().id();
        let apply = |stored: &mut Stored| assert!(stored.apply("kubectl", object, false).is_ok());
        self.sim.change_etcd(|etcd| etcd.change(&id, apply));
        Key::of(&id)
    }

    /// Adds the objects of a controller that joined: its Node, the records, and the list of controllers.
    pub(crate) fn add_controller(&self, node: &str) -> [Key; 3] {
        let node_key =
            self.create(&json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": node } }));
        let [records, list] =
            [(JOINED_CONFIG_MAP, "{}"), (CONTROLLERS_CONFIG_MAP, "192.0.2.12:6443")].map(|(map, entry)| {
                let (id, path) = (ObjectId::in_system("v1", "ConfigMap", map), Path::keys(&["data", node]));
                self.sim
                    .change_etcd(|etcd| etcd.change(&id, |it| it.update("agent", path, Some(json!(entry)))));
                Key::of(&id)
            });
        [node_key, records, list]
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Value> {
        self.sim.etcd(|etcd| etcd.objects.get(key).map(Stored::value))
    }

    /// Lists everything that two clusters of one configuration have in common.
    pub(crate) fn inventory(&self) -> Inventory {
        let world = self.sim.world();
        let node = world.node.as_ref();
        Inventory {
            objects: node.iter().flat_map(|n| n.etcd.objects.keys()).map(|key| format!("{key:?}")).collect(),
            files: node.iter().flat_map(|n| n.files.keys()).cloned().collect(),
            certificates: self.keys().pairs.into_keys().collect(),
            assets: self.assets().into_keys().collect(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inventory {
    objects: BTreeSet<String>,
    files: BTreeSet<Utf8PathBuf>,
    certificates: BTreeSet<String>,
    assets: BTreeSet<String>,
}

fn cluster(desired: &UpRequest) -> Cluster {
    let config = Config::parse(&desired.config).unwrap();
    let version = config.kubernetes.clone().unwrap_or_else(|| desired.version.to_string());
    let image = |name| Ok::<_, ()>(format!("kayak.local/{name}:v{version}"));
    let images = Images::of(&format!("v{version}"), image).unwrap();
    Cluster::resolve(config, &desired.config, images, &facts()).unwrap()
}
