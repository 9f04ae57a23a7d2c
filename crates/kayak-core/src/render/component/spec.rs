use std::collections::BTreeMap;

use super::flags::set_flags;
use crate::base::paths::{BINARY_DIR, secret_dir};
use crate::cluster::Cluster;
use crate::config::{Overrides, Resources};
use crate::pki::{Authority, KeyStore, MissingKey, Secret};

/// A component, independent of the form in which it runs ([`crate::render::workload`]).
#[derive(Clone)]
pub struct Component {
    /// The name of workload, container and label.
    pub name: &'static str,
    pub image: String,
    /// Program and flags.
    pub command: Vec<String>,
    pub entry: Option<Entry>,
    pub workload: Workload,
    /// Private files, mounted at [`secret_dir`].
    pub secrets: BTreeMap<String, Secret>,
    /// Public files, mounted at [`config_dir`](crate::base::paths::config_dir).
    pub config: BTreeMap<&'static str, String>,
    pub host_dirs: Vec<HostDir>,
    /// Files of the node that replace those of the image.
    pub host_files: Vec<HostFile>,
    pub env: Vec<Env>,
    pub probes: Probes,
    /// Requested CPU in millicores.
    pub cpu: u32,
    /// Requested memory in MiB.
    pub memory: u32,
    /// Resources from the configuration, which replace `cpu` and `memory`.
    pub resources: Resources,
    /// Capabilities to keep. All others are dropped.
    pub capabilities: &'static [&'static str],
    pub host_network: bool,
    /// The component's identity in the API. On the node's network the kubeconfig names the token's file
    /// ([`token_file`](crate::base::paths::token_file)); on the pod network the pod gets the usual token.
    pub service_account: Option<&'static str>,
    /// Name, protocol and number of ports on the pod network.
    pub ports: Vec<(&'static str, &'static str, u16)>,
    /// Seconds between SIGTERM and SIGKILL.
    pub grace: u32,
    /// Seconds from the pod's deletion to SIGTERM, until clients use other pods.
    pub drain: u32,
}

/// The kayak command that prepares a container, then becomes the component's program.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    pub command: &'static str,
    pub flags: Vec<String>,
}

impl Entry {
    /// `kayak instance` gives each instance its own address, see [`crate::node::instance`].
    pub(super) fn instance(flags: Vec<String>) -> Self {
        Self { command: "instance", flags }
    }

    /// Waits for the API. Clients would exit without one, and sit in a crash loop when the API is back.
    pub(super) fn after_api(ca_file: &str) -> Self {
        let url = Cluster::local_api_url();
        Self::instance(vec![format!("--wait={url}/readyz"), format!("--wait-ca={ca_file}")])
    }

    /// `kayak member` starts or joins a cluster before etcd runs.
    pub(super) fn member(flags: Vec<String>) -> Self {
        Self { command: "member", flags }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// One pod per controller. A new pod starts beside the old one.
    ControllerDaemonSet,
    /// One pod per node, replaced in place since it owns state of the node.
    NodeDaemonSet,
    /// Replicas on controllers. `None` leaves their number to the controllers' agents.
    ControllerDeployment(Option<u32>),
    /// Replicas on any node.
    Deployment(u32),
    /// A static pod per controller.
    StaticPod,
}

/// A directory of the node, mounted at the same path.
#[derive(Clone, PartialEq, Eq)]
pub struct HostDir {
    pub name: &'static str,
    pub path: &'static str,
    pub writable: bool,
}

/// A file of the node, mounted read-only at the same path.
#[derive(Clone, PartialEq, Eq)]
pub struct HostFile {
    pub name: &'static str,
    pub path: &'static str,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Env {
    /// A variable's name and the path of a pod's field.
    Field(&'static str, &'static str),
    Text(String, String),
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Probes {
    pub startup: Option<Probe>,
    pub ready: Option<Probe>,
    pub live: Option<Probe>,
}

/// How many seconds a startup probe waits in the container.
pub(crate) const STARTUP_WAIT: u32 = 25;

#[derive(Clone, PartialEq, Eq)]
pub enum Probe {
    /// A startup probe that waits up to [`STARTUP_WAIT`].
    Exec(Vec<String>),
    /// Path, port and host; without a host the pod's address.
    Http(&'static str, u16, Option<&'static str>),
    /// Path and port at the pod's address.
    Https(&'static str, u16),
}

impl Component {
    /// A component on the node's network without capabilities.
    pub(super) fn new(name: &'static str, image: &str, workload: Workload, command: Vec<String>) -> Self {
        Self {
            name,
            image: image.into(),
            command,
            entry: None,
            workload,
            secrets: BTreeMap::new(),
            config: BTreeMap::new(),
            host_dirs: Vec::new(),
            host_files: Vec::new(),
            env: Vec::new(),
            probes: Probes::default(),
            cpu: 50,
            memory: 32,
            resources: Resources::default(),
            capabilities: &[],
            host_network: true,
            service_account: None,
            ports: Vec::new(),
            grace: 30,
            drain: 0,
        }
    }

    /// A component on the pod network, with a service account of its name.
    pub(super) fn on_pod_network(
        name: &'static str,
        image: &str,
        workload: Workload,
        command: Vec<String>,
        keys: &KeyStore,
    ) -> Result<Self, MissingKey> {
        Ok(Self {
            // Restarts the pods when the CA changes. They would read their own copy again after minutes only.
            config: [("ca.crt", keys.ca(Authority::Kubernetes)?.to_owned())].into(),
            host_network: false,
            service_account: Some(name),
            ..Self::new(name, image, workload, command)
        })
    }

    /// Applies the overrides of a profile or the configuration.
    #[must_use]
    pub fn overridden(mut self, overrides: &Overrides) -> Self {
        set_flags(&mut self.command, &overrides.extra_args);
        for (name, value) in &overrides.env {
            // The API rejects duplicate names.
            self.env.retain(|env| !matches!(env, Env::Text(own, _) if own == name));
            self.env.push(Env::Text(name.clone(), value.to_string()));
        }
        self.resources = overrides.resources.clone();
        self
    }

    /// Whether the container runs kayak's program, as entry point or probe.
    pub fn uses_kayak(&self) -> bool {
        let is_kayak = |probe: &Option<Probe>| matches!(probe, Some(Probe::Exec(_)));
        let Probes { startup, ready, live } = &self.probes;
        self.entry.is_some() || [startup, ready, live].into_iter().any(is_kayak)
    }

    pub fn has_token_file(&self) -> bool {
        self.service_account.is_some() && self.host_network
    }
}

/// A startup probe, so that a rollout waits for the new instance. The kubelet cannot ask an instance itself, since each
/// has another address. `kayak probe` in the container knows it and waits there, because each start of a probe costs 0.1 s
/// of CPU.
///
/// The agent does the rest. It asks each instance twice a second over a kept connection, gives connections to those that
/// are ready, and restarts those that hang.
pub(super) fn instance_probes(name: &str, port: u16, server_name: &str, path: &str) -> Probes {
    let command = vec![
        format!("{BINARY_DIR}/kayak"),
        "probe".into(),
        format!("--port={port}"),
        format!("--path={path}"),
        format!("--ca={}/ca.crt", secret_dir(name)),
        format!("--server-name={server_name}"),
        format!("--wait={STARTUP_WAIT}"),
    ];
    Probes { startup: Some(Probe::Exec(command)), ..Probes::default() }
}
