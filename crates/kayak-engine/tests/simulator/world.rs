//! The simulated machine: one node, what lies on its disk, and what runs in it.

use std::collections::{BTreeMap, BTreeSet};

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::names::TEMPORARY_PREFIX;
use kayak_core::base::paths::MANIFEST_DIR;
use kayak_core::node::{InstanceStatus, Member, MemberStatus, Status, UnitStatus};
use kayak_core::object::short_digest;
use kayak_engine::driver::{DriverError, FileContent, NodeSpec};

use crate::objects::{Etcd, Key};

/// The components behind the agent's load balancer.
pub(crate) const BALANCED: [&str; 3] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];

#[derive(Debug, Clone, Default)]
pub(crate) struct World {
    /// Whether the bridge exists.
    pub(crate) network: bool,
    /// The images of nodes that are created from now on.
    pub(crate) prepared_images: BTreeSet<String>,
    pub(crate) node: Option<Node>,
    /// What a snapshot of etcd contains.
    pub(crate) snapshot: Etcd,
    /// Whether most of etcd's members were on machines that are lost.
    pub(crate) lost_majority: bool,
    /// Whether the agent has checkpoints: then the control plane starts without an API.
    pub(crate) has_checkpoints: bool,
    /// Whether a disruption budget refuses all evictions.
    pub(crate) refuses_evictions: bool,
    /// How many more large writes fit on the disk: images, snapshots and archives.
    pub(crate) room: Option<usize>,
    /// The nodes of other machines that etcd has a member of.
    pub(crate) other_members: BTreeSet<String>,
    /// How often the node was started.
    pub(crate) starts: usize,
    /// Whether the API has answered since the node was started: then it must not stop answering.
    api_answered: bool,
    /// Events that must never happen.
    pub(crate) violations: Vec<String>,
}

/// A node. Everything but `running` is on its disk.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) spec: NodeSpec,
    pub(crate) files: BTreeMap<Utf8PathBuf, FileContent>,
    pub(crate) images: BTreeSet<String>,
    pub(crate) etcd: Etcd,
    /// The directories of volumes, with their content.
    pub(crate) volumes: BTreeMap<String, String>,
    /// Why the archives of volumes could not be unpacked at the last start.
    pub(crate) trouble: Option<String>,
    /// Pods that are scheduled to the node.
    pub(crate) bound: Vec<Pod>,
    pub(crate) running: Option<Running>,
}

/// A pod of a workload.
#[derive(Debug, Clone)]
pub(crate) struct Pod {
    pub(crate) workload: Key,
    pub(crate) name: String,
    /// The digest of its template.
    pub(crate) form: String,
}

impl Pod {
    /// The component and the form of its process. Pods of another form have another name.
    pub(crate) fn process(&self) -> (String, String) {
        (self.workload.name.clone(), String::new())
    }
}

/// A node container.
#[derive(Debug, Clone)]
pub(crate) struct Running {
    /// The specification that it was started with.
    pub(crate) spec: NodeSpec,
    /// In ticks.
    pub(crate) age: u32,
    /// Whether containerd and the kubelet run.
    pub(crate) units_ready: bool,
    /// By the pod's name.
    pub(crate) processes: BTreeMap<String, Process>,
}

/// The running containers of a pod.
#[derive(Debug, Clone)]
pub(crate) struct Process {
    pub(crate) component: String,
    /// Whether the pod is static.
    pub(crate) is_static: bool,
    /// The digest of a static pod's manifest.
    pub(crate) form: String,
    pub(crate) age: u32,
    pub(crate) ready: bool,
    /// Ticks since it was asked to end.
    pub(crate) ending: Option<u32>,
}

impl World {
    /// Ends the node and the bridge.
    pub(crate) fn lose_power(&mut self) {
        self.network = false;
        self.stop();
    }

    /// Takes the room for a large write.
    pub(crate) fn take_room(&mut self) -> Result<(), DriverError> {
        let full = || DriverError::new("write to the node", "no space left on device");
        self.room = self.room.map(|room| room.checked_sub(1).ok_or_else(full)).transpose()?;
        Ok(())
    }

    /// Ends the node's container.
    pub(crate) fn stop(&mut self) {
        self.api_answered = false;
        if let Some(node) = &mut self.node {
            node.running = None;
        }
    }

    /// Whether a client gets an answer.
    pub(crate) fn api_answers(&self) -> bool {
        self.node.as_ref().is_some_and(Node::api_answers)
    }

    /// Records a violation if the API stops answering while the node runs.
    pub(crate) fn watch_over_api(&mut self) {
        let answers = self.api_answers();
        // The only member of etcd cannot get new settings while it serves.
        let is_replaced = self.node.as_ref().is_some_and(|node| node.replaces("etcd"));
        if self.api_answered && !answers && !is_replaced {
            self.violations.push("the API stopped answering while the node ran".into());
        }
        self.api_answered = answers;
    }

    /// The agent's status.
    pub(crate) fn status(&self) -> Option<Status> {
        let node = self.node.as_ref()?;
        let running = node.running.as_ref()?;
        if running.age == 0 {
            return Some(Status::default());
        }
        let unit = UnitStatus { ready: running.units_ready, restarts: 0, last_end: None, reason: None };
        let units = ["containerd", "kubelet"].map(|name| (name.to_owned(), unit.clone()));
        let instances = |component: &str| {
            let of_it = running.processes.iter().filter(|(_, process)| process.component == component);
            of_it.map(|(pod, process)| instance(pod, process)).collect()
        };
        let own = Member { name: node.spec.id.name.clone(), ..Member::default() };
        Some(Status {
            units: units.into(),
            troubles: node.trouble.iter().cloned().collect(),
            frontends: BALANCED.map(|component| (component.to_owned(), instances(component))).into(),
            etcd: Some(MemberStatus {
                healthy: node.serves("etcd"),
                members: vec![own],
                ..MemberStatus::default()
            }),
            ..Status::default()
        })
    }
}

fn instance(pod: &str, process: &Process) -> InstanceStatus {
    InstanceStatus {
        uid: pod.into(),
        pod: pod.into(),
        address: std::net::Ipv4Addr::LOCALHOST.into(),
        node: None,
        ready: process.serves(),
        reason: (!process.serves()).then(|| "it does not answer".into()),
    }
}

impl Process {
    /// Whether it gets new connections.
    pub(crate) fn serves(&self) -> bool {
        self.ready && self.ending.is_none()
    }
}

impl Node {
    pub(crate) fn new(spec: NodeSpec) -> Self {
        let (files, images, etcd) = (BTreeMap::new(), BTreeSet::new(), Etcd::default());
        Self {
            spec,
            files,
            images,
            etcd,
            volumes: BTreeMap::new(),
            trouble: None,
            bound: Vec::new(),
            running: None,
        }
    }

    /// Reads a file, following links.
    pub(crate) fn read(&self, path: &Utf8Path) -> Option<&[u8]> {
        match self.files.get(path)? {
            FileContent::Regular { bytes, .. } => Some(bytes),
            FileContent::CopyOf(file) => Some(file.as_str().as_bytes()),
            FileContent::Link(target) => self.read(&path.parent()?.join(target)),
        }
    }

    /// Whether an instance of a component answers.
    pub(crate) fn serves(&self, component: &str) -> bool {
        let mut processes = self.running.iter().flat_map(|running| running.processes.values());
        processes.any(|process| process.component == component && process.serves())
    }

    /// Whether a static pod ends because its manifest has changed.
    pub(crate) fn replaces(&self, component: &str) -> bool {
        let mut processes = self.running.iter().flat_map(|running| running.processes.values());
        processes.any(|process| {
            let manifest = self.read(&Utf8PathBuf::from(format!("{MANIFEST_DIR}/{component}.yaml")));
            let is_changed = manifest.is_some_and(|manifest| short_digest(manifest) != process.form);
            process.component == component && is_changed
        })
    }

    pub(crate) fn api_answers(&self) -> bool {
        self.serves("etcd") && self.serves("kube-apiserver")
    }

    /// Files and pods of a temporary control plane.
    pub(crate) fn temporary(&self) -> Vec<String> {
        let is_file =
            |path: &&Utf8PathBuf| path.as_str().starts_with(&format!("{MANIFEST_DIR}/{TEMPORARY_PREFIX}"));
        let files = self.files.keys().filter(is_file).map(ToString::to_string);
        let running = self.running.iter().flat_map(|running| running.processes.keys());
        let pods = running.chain(self.etcd.objects.keys().map(|key| &key.name));
        files.chain(pods.filter(|name| name.starts_with(TEMPORARY_PREFIX)).cloned()).collect()
    }
}
