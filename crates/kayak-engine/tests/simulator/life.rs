//! What a node does by itself: one tick of agent, kubelet and control plane. It only knows the files, images and objects
//! that it was given.

use std::collections::{BTreeMap, BTreeSet};

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::backup::NOT_RESTORED;
use kayak_core::base::names::TEMPORARY_PREFIX;
use kayak_core::base::paths::{
    ETCD_BOOTSTRAP_FILE, ETCD_JOINED_FILE, ETCD_ORDER_FILE, ETCD_SNAPSHOT_FILE, GIVEN_VOLUMES_DIR,
    KUBELET_PKI, MANIFEST_DIR, NODE_CONFIG, SECRETS_DIR,
};
use kayak_core::node::NodeConfig;
use kayak_core::object::{Object, ObjectId, short_digest};
use kayak_core::render::component::etcd::Order;
use kayak_engine::driver::FileContent;
use serde_json::{Value, json};

use crate::objects::{Key, Path};
use crate::world::{Node, Pod, Process, World};

/// How many ticks a pod takes to end.
const GRACE: u32 = 3;
/// The only volume in archives.
pub(crate) const VOLUME: &str = "/var/volumes/db";

pub(crate) fn tick(world: &mut World) {
    if let Some(node) = &mut world.node
        && node.running.is_some()
    {
        if node.running.as_ref().unwrap().age == 0 {
            node.unpack_volumes();
        }
        node.age();
        match node.order() {
            Some(Order::Restore) => node.etcd = world.snapshot.clone(),
            Some(Order::Alone) => world.lost_majority = false,
            Some(Order::Discard) | None => {}
        }
        if world.lost_majority {
            node.running.as_mut().unwrap().processes.retain(|_, process| process.component != "etcd");
        }
        if node.running.as_ref().unwrap().units_ready {
            node.begin_etcd();
            node.run_static_pods();
            if world.has_checkpoints && !node.api_answers() {
                node.run_bound_pods();
            }
            if node.api_answers() {
                node.make_namespaces();
                node.report();
                node.run_bound_pods();
                if node.serves("kube-controller-manager") {
                    node.control();
                }
            }
        }
    }
    world.watch_over_api();
}

impl Node {
    /// Whether the agent can start containerd and the kubelet. The kubelet needs a certificate: nobody would sign one now.
    fn units_can_run(&self) -> bool {
        let config = self.read(NODE_CONFIG.into()).map(serde_json::from_slice::<NodeConfig>);
        let certificates =
            ["client", "server"].map(|kind| format!("{KUBELET_PKI}/kubelet-{kind}-current.pem"));
        let Some(Ok(config)) = config else { return false };
        let settings = config.units.iter().flat_map(|unit| &unit.command);
        let settings = settings.map(|word| word.rsplit('=').next().unwrap_or(word));
        let mut needed =
            settings.filter(|word| word.starts_with("/etc/")).map(str::to_owned).chain(certificates);
        needed.all(|path| self.read(path.as_str().into()).is_some())
    }

    /// Makes processes older: they become ready, or end.
    fn age(&mut self) {
        let (etcd, api) = (self.serves("etcd"), self.api_answers());
        let joined = self.files.contains_key(Utf8Path::new(ETCD_JOINED_FILE));
        let units_can_run = self.units_can_run();
        let running = self.running.as_mut().unwrap();
        running.age += 1;
        running.units_ready |= running.age >= 2 && units_can_run;
        running.processes.retain(|_, process| process.ending.is_none_or(|ticks| ticks < GRACE));
        for process in running.processes.values_mut() {
            process.age += 1;
            process.ending = process.ending.map(|ticks| ticks + 1);
            process.ready |= match process.component.as_str() {
                "etcd" => process.age >= 2 && joined,
                "kube-apiserver" => process.age >= 5 && etcd,
                _ => process.age >= 3 && api,
            };
        }
    }

    /// Replaces the volume [`VOLUME`] if the node was given an archive. Its content is the archive's name.
    fn unpack_volumes(&mut self) {
        self.trouble = None;
        for (_, content) in self.files.extract_if(.., |path, _| path.starts_with(GIVEN_VOLUMES_DIR)) {
            match content {
                FileContent::CopyOf(file) if file == "damaged.tar" => {
                    self.trouble = Some(NOT_RESTORED.into());
                }
                FileContent::CopyOf(file) => drop(self.volumes.insert(VOLUME.into(), file.into())),
                FileContent::Regular { .. } | FileContent::Link(_) => {}
            }
        }
    }

    /// Takes the order about etcd's data.
    fn order(&mut self) -> Option<Order> {
        let order = self.read(ETCD_ORDER_FILE.into()).map(String::from_utf8_lossy)?.parse().unwrap();
        let has_snapshot = self.read(ETCD_SNAPSHOT_FILE.into()).is_some_and(|data| !data.is_empty());
        assert!(order != Order::Restore || has_snapshot, "etcd would never start");
        self.files.retain(|path, _| path != ETCD_ORDER_FILE && path != ETCD_SNAPSHOT_FILE);
        Some(order)
    }

    /// Begins a cluster of etcd if that is allowed, and marks that the node has data.
    fn begin_etcd(&mut self) {
        let allowed = self.files.remove(Utf8Path::new(ETCD_BOOTSTRAP_FILE)).is_some();
        if allowed {
            let joined = FileContent::Regular { bytes: Vec::new(), mode: 0o644 };
            self.files.insert(ETCD_JOINED_FILE.into(), joined);
        }
    }

    /// Runs the static pods whose directories and images exist.
    fn run_static_pods(&mut self) {
        let mut desired = BTreeMap::new();
        for (path, content) in &self.files {
            let (true, FileContent::Regular { bytes, .. }) = (path.starts_with(MANIFEST_DIR), content) else {
                continue;
            };
            // Manifests have the names of their pods.
            let (pod, manifest) = (path.file_stem().unwrap(), String::from_utf8_lossy(bytes));
            let component = pod.trim_start_matches(TEMPORARY_PREFIX).to_owned();
            let secrets = format!("{SECRETS_DIR}/{component}");
            let mut images = manifest.lines().filter_map(|line| line.trim_start().strip_prefix("image: "));
            let has_images = images.all(|image| self.images.contains(image));
            if has_images && (!manifest.contains(&secrets) || self.has_below(&secrets)) {
                let form = short_digest(bytes);
                desired.insert(format!("{pod}-{}", self.spec.id.name), (component, form));
            }
        }
        self.run(&desired, true);
    }

    fn has_below(&self, dir: &str) -> bool {
        self.files.keys().any(|path| path.starts_with(dir))
    }

    /// Starts the desired pods, each with its component and form, and ends others of the same origin.
    fn run(&mut self, desired: &BTreeMap<String, (String, String)>, is_static: bool) {
        let processes = &mut self.running.as_mut().unwrap().processes;
        for (name, process) in processes.iter_mut().filter(|(_, process)| process.is_static == is_static) {
            if desired.get(name).is_none_or(|(_, form)| *form != process.form) {
                process.ending.get_or_insert(0);
            }
        }
        for (name, (component, form)) in desired {
            // A pod that is still ending is started again afterwards.
            processes.entry(name.clone()).or_insert_with(|| Process {
                component: component.clone(),
                is_static,
                form: form.clone(),
                age: 0,
                ready: false,
                ending: None,
            });
        }
    }

    /// Creates the namespaces that every API server has.
    fn make_namespaces(&mut self) {
        for name in ["default", "kube-system", "kube-public", "kube-node-lease"] {
            let id = ObjectId::new("v1", "Namespace", None, name);
            let label = Path::keys(&["metadata", "labels", "kubernetes.io/metadata.name"]);
            self.etcd.change(&id, |stored| stored.update("kube-apiserver", label, Some(json!(name))));
        }
    }

    /// Registers the node and its static pods, and renews the kubelet's serving certificate.
    fn report(&mut self) {
        let has_range = Path::keys(&["spec", "podCIDR"]);
        let node = ObjectId::new("v1", "Node", None, &self.spec.id.name);
        let mut is_ready = false;
        self.etcd.change(&node, |stored| {
            let os = Path::keys(&["metadata", "labels", "kubernetes.io/os"]);
            stored.update("kubelet", os, Some(json!("linux")));
            is_ready = stored.field(&has_range).is_some();
            let ready = json!({ "type": "Ready", "status": if is_ready { "True" } else { "False" } });
            let kubelet = json!({ "kubeletVersion": kayak_core::operations::upgrade::version(&self.running.as_ref().unwrap().spec.image) });
stored.set_status(json!({ "conditions": [ready], "allocatable": { "pods": "110" }, "nodeInfo": kubelet }));
        });
        let processes = &self.running.as_ref().unwrap().processes;
        let mirrors: BTreeSet<_> =
            processes.iter().filter(|(_, process)| process.is_static).map(|(name, _)| name.clone()).collect();
        for name in &mirrors {
            self.etcd.change(&ObjectId::new("v1", "Pod", Some("kube-system"), name), |_| {});
        }
        let is_system_pod =
            |key: &&Key| key.plural == "pods" && key.namespace.as_deref() == Some("kube-system");
        let shown: Vec<_> = self.etcd.objects.keys().filter(is_system_pod).cloned().collect();
        for key in shown.iter().filter(|key| !mirrors.contains(&key.name)) {
            self.etcd.delete(key);
        }
        let pki = |name: &str| Utf8PathBuf::from(format!("{KUBELET_PKI}/kubelet-server-{name}.pem"));
        if is_ready && !self.files.contains_key(&pki("renewed")) {
            let renewed = FileContent::Regular { bytes: b"renewed".to_vec(), mode: 0o600 };
            self.files.insert(pki("renewed"), renewed);
            self.files.insert(pki("current"), FileContent::Link("kubelet-server-renewed.pem".into()));
        }
    }

    /// Runs the scheduled pods whose volumes and images exist.
    fn run_bound_pods(&mut self) {
        let can_start = |pod: &&Pod| {
            let Some(workload) = self.etcd.objects.get(&pod.workload) else { return true };
            let list = |field: &str| {
                let list = workload.whole().pointer(&format!("/spec/template/spec/{field}"));
                list.and_then(Value::as_array).into_iter().flatten()
            };
            let has_image = |container: &Value| {
                container["image"].as_str().is_some_and(|image| self.images.contains(image))
            };
            list("initContainers").chain(list("containers")).all(has_image)
                && list("volumes").all(|volume| {
                    let there = |plural: &str, name: &Value| {
                        let mut keys = self.etcd.objects.keys();
                        name.is_null() || keys.any(|key| key.plural == plural && *name == key.name)
                    };
                    let path = volume["hostPath"]["path"].as_str().unwrap_or_default();
                    there("secrets", &volume["secret"]["secretName"])
                        && there("configmaps", &volume["configMap"]["name"])
                        && (!path.starts_with(SECRETS_DIR) || self.has_below(path))
                })
        };
        let starts = self.bound.iter().filter(can_start).map(|pod| (pod.name.clone(), pod.process()));
        let mut desired: BTreeMap<_, _> = starts.collect();
        // Running pods do not end when their volumes are deleted.
        let processes = &self.running.as_ref().unwrap().processes;
        let runs = self.bound.iter().filter(|pod| processes.contains_key(&pod.name));
        desired.extend(runs.map(|pod| (pod.name.clone(), pod.process())));
        self.run(&desired, false);
    }

    /// Creates and schedules the pods of workloads.
    fn control(&mut self) {
        let node = ObjectId::new("v1", "Node", None, &self.spec.id.name);
        let range = Path::keys(&["spec", "podCIDR"]);
        self.etcd.change(&node, |s| s.update("kube-controller-manager", range, Some(json!("10.244.0.0/24"))));
        self.bound.retain(|pod| self.etcd.objects.contains_key(&pod.workload));
        let keys: Vec<_> =
            self.etcd.objects.keys().filter(|key| key.api_version == "apps/v1").cloned().collect();
        for key in keys {
            let object = Object::new(self.etcd.objects[&key].whole().clone()).unwrap().id();
            let status = self.roll_out(&key);
            self.etcd.change(&object, |stored| stored.set_status(status));
        }
    }

    /// Makes one step of a rollout: old pods end when enough new ones are ready. Returns the workload's status.
    fn roll_out(&mut self, key: &Key) -> Value {
        let stored = &self.etcd.objects[key];
        let (form, value, generation) = (stored.form().to_owned(), stored.whole(), stored.generation());
        let is_daemon_set = key.plural == "daemonsets";
        let desired = if is_daemon_set {
            usize::from(self.is_chosen_by(value))
        } else {
            value["spec"]["replicas"].as_u64().map_or(1, |n| usize::try_from(n).unwrap())
        };
        let ready = |node: &Self, pod: &Pod| {
            let processes = &node.running.as_ref().unwrap().processes;
            processes.get(&pod.name).is_some_and(Process::serves)
        };
        let is_new = |pod: &&Pod| pod.workload == *key && pod.form == form;
        let new: Vec<_> = self.bound.iter().filter(is_new).cloned().collect();
        if new.len() < desired && self.serves("kube-scheduler") {
            let name = format!("{}-{form}-{}", key.name, self.etcd.version);
            self.bound.push(Pod { workload: key.clone(), name, form: form.clone() });
        }
        if new.iter().filter(|pod| ready(self, pod)).count() >= desired {
            let keep: Vec<_> = new.iter().take(desired).map(|pod| pod.name.clone()).collect();
            self.bound.retain(|pod| pod.workload != *key || keep.contains(&pod.name));
        }
        let mine: Vec<_> = self.bound.iter().filter(|pod| pod.workload == *key).cloned().collect();
        let updated = mine.iter().filter(|pod| pod.form == form).count();
        let available = mine.iter().filter(|pod| ready(self, pod)).count();
        let names = if is_daemon_set {
            ["currentNumberScheduled", "updatedNumberScheduled", "numberAvailable"]
        } else {
            ["replicas", "updatedReplicas", "availableReplicas"]
        };
        let mut status = json!({ "observedGeneration": generation });
        if is_daemon_set {
            status["desiredNumberScheduled"] = json!(desired);
        }
        for (name, count) in names.into_iter().zip([mine.len(), updated, available]) {
            status[name] = json!(count);
        }
        status
    }

    /// Whether the node has the labels of a DaemonSet's node selector.
    fn is_chosen_by(&self, workload: &Value) -> bool {
        let node = self.etcd.objects.get(&Key::of(&ObjectId::new("v1", "Node", None, &self.spec.id.name)));
        let selector = workload.pointer("/spec/template/spec/nodeSelector").and_then(Value::as_object);
        selector.into_iter().flatten().all(|(label, value)| {
            let label = Path::keys(&["metadata", "labels", label]);
            node.and_then(|node| node.field(&label)) == Some(value)
        })
    }
}
