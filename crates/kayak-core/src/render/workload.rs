//! Renders components as static pods, DaemonSets and Deployments. All forms share one pod specification, so the
//! temporary and the self-hosted control plane differ only where [`Form`] says so.

use serde_json::{Value, json};

use crate::base::names::{
    CONTROLLER_LABEL, COREDNS, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, TEMPORARY_PREFIX,
};
use crate::base::paths::{BINARY_DIR, SECRETS_DIR, TOKEN, config_dir, secret_dir};
use crate::config::{ControllerLabel, Quantity, Resources};
use crate::object::{Object, object, short_digest};
use crate::pki::is_leaf;
use crate::render::component::{Component, Env, Probe, STARTUP_WAIT, Workload};

/// Seconds between SIGTERM and SIGKILL of the temporary control plane. It usually ends within one; on a busy machine,
/// responses were cut off with less than this.
const TEMPORARY_GRACE: u32 = 15;

/// The lifetime of service account tokens on the node's network. The kubelet renews them after 80 % of it, and cannot
/// without an API.
const TOKEN_SECONDS: u32 = 24 * 60 * 60;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// A static pod until the pivot. It references no objects. It has no limits, and no probes, which would slow down the
    /// start: the agent checks its health.
    Temporary,
    /// A static pod for the cluster's lifetime.
    Static,
    /// The pod template of a DaemonSet or Deployment.
    Template,
}

pub fn temporary_pod(component: &Component) -> Value {
    let name = format!("{TEMPORARY_PREFIX}{}", component.name);
    let mut labels = labels(component);
    // No Deployment or DaemonSet may select this pod.
    labels["app.kubernetes.io/name"] = json!(name);
    pod(&name, &labels, &pod_spec(component, Form::Temporary))
}

pub fn static_pod(component: &Component) -> Value {
    let mut spec = pod_spec(component, Form::Static);
    let mut labels = labels(component);
    // The API refuses other labels of static pods: `admission::kubelets`.
    labels["component"] = json!(component.name);
    let mut pod = pod(component.name, &labels, &spec);
    let digest = |spec: &Value| short_digest(spec.to_string().as_bytes());
    // New CAs change the manifest too, and the mirror pod shows every change.
    pod["metadata"]["annotations"] =
        json!({ "kayak/inputs": inputs(component), "kayak/spec": digest(&spec) });
    // For these fields the agent restarts the container (`kayak-agent/src/control_plane/etcd/restart.rs`). Others need a new pod.
    for field in ["image", "command", "args", "env"] {
        spec["containers"][0][field].take();
    }
    pod["metadata"]["uid"] = json!(digest(&spec));
    pod
}

fn pod(name: &str, labels: &Value, spec: &Value) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": name, "namespace": "kube-system", "labels": labels },
        "spec": spec,
    })
}

/// Renders a component's DaemonSet or Deployment, or `None` for static pods.
pub fn workload(component: &Component, controller: &ControllerLabel) -> Option<Object> {
    let metadata =
        json!({ "name": component.name, "namespace": "kube-system", "labels": pod_labels(component) });
    let selector = json!({ "matchLabels": { "app.kubernetes.io/name": component.name } });
    let mut spec = pod_spec(component, Form::Template);
    let surge = json!({ "type": "RollingUpdate", "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 0 } });
    let on_controllers = json!({ &controller.name: controller.value });
    let in_place =
        json!({ "type": "RollingUpdate", "rollingUpdate": { "maxSurge": 0, "maxUnavailable": 1 } });
    let (kind, rest) = match component.workload {
        Workload::ControllerDaemonSet => {
            spec["nodeSelector"] = on_controllers;
            ("DaemonSet", json!({ "updateStrategy": surge }))
        }
        Workload::NodeDaemonSet => ("DaemonSet", json!({ "updateStrategy": in_place })),
        Workload::ControllerDeployment(replicas) => {
            spec["nodeSelector"] = on_controllers;
            spec["topologySpreadConstraints"] = spread(component, replicas.unwrap_or(1));
            let mut rest = json!({ "strategy": surge });
            if let Some(replicas) = replicas {
                rest["replicas"] = json!(replicas);
            }
            ("Deployment", rest)
        }
        Workload::Deployment(replicas) => {
            spec["topologySpreadConstraints"] = spread(component, replicas);
            ("Deployment", json!({ "strategy": surge, "replicas": replicas }))
        }
        Workload::StaticPod => return None,
    };
    let template = json!({
        "metadata": {
            "labels": pod_labels(component),
            // Changed certificates or settings cause a rollout.
            "annotations": { "kayak/inputs": inputs(component) },
        },
        "spec": spec,
    });
    let mut value = json!({ "apiVersion": "apps/v1", "kind": kind, "metadata": metadata, "spec": rest });
    value["spec"]["selector"] = selector;
    value["spec"]["template"] = template;
    value["spec"]["revisionHistoryLimit"] = json!(5);
    Some(object(value))
}

/// Allows one replica per node. Without `minDomains`, all replicas would start on the first node while the others are
/// still joining. Old and new replicas of a rollout are counted separately.
fn spread(component: &Component, nodes: u32) -> Value {
    json!([{
        "maxSkew": 1,
        "minDomains": nodes,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": { "matchLabels": { "app.kubernetes.io/name": component.name } },
        "matchLabelKeys": ["pod-template-hash"],
    }])
}

/// Renders the ConfigMap with the component's public files, if it has any.
pub fn config_map(component: &Component) -> Option<Object> {
    (!component.config.is_empty()).then(|| {
        object(json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": component.name, "namespace": "kube-system", "labels": labels(component) },
            "data": component.config,
        }))
    })
}

fn labels(component: &Component) -> Value {
    json!({ "app.kubernetes.io/name": component.name, "app.kubernetes.io/managed-by": "kayak" })
}

/// Adds the labels that other distributions use, and that charts select. kayak's own selectors cannot use them: the selector of an
/// existing workload is immutable.
fn pod_labels(component: &Component) -> Value {
    let mut labels = labels(component);
    labels["k8s-app"] = json!(if component.name == COREDNS { "kube-dns" } else { component.name });
    labels["component"] = json!(component.name);
    if [KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER].contains(&component.name) {
        labels["tier"] = json!("control-plane");
    }
    labels
}

/// A digest of the component's files, without those that it reads again when they change.
fn inputs(component: &Component) -> String {
    let secrets = component.secrets.iter().filter(|(name, _)| !is_leaf(name));
    let secrets = secrets.map(|(name, content)| (name.as_str(), content.expose()));
    let config = component.config.iter().map(|(name, content)| (*name, content.as_str()));
    digest(secrets.chain(config))
}

pub(crate) fn digest<'a>(files: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let all: String = files.flat_map(|(name, content)| [name, content]).collect();
    short_digest(all.as_bytes())
}

fn pod_spec(component: &Component, form: Form) -> Value {
    let mut spec = json!({
        // Pods of the pod network can run on another node.
        "priorityClassName": if component.host_network { "system-node-critical" } else { "system-cluster-critical" },
        "hostNetwork": component.host_network,
        "terminationGracePeriodSeconds": if form == Form::Temporary { TEMPORARY_GRACE } else { component.grace },
        "enableServiceLinks": false,
        "securityContext": { "seccompProfile": { "type": "RuntimeDefault" } },
        // A node that is not ready, full or unreachable needs control plane and network to recover.
        "tolerations": [{ "operator": "Exists" }],
        "containers": [container(component, form)],
        "volumes": volumes(component),
    });
    if !component.host_network {
        // CoreDNS must not be its own client, and the others need no names. They wait for a ready network.
        spec["dnsPolicy"] = json!("Default");
        spec["tolerations"] = json!([
            { "key": CONTROLLER_LABEL, "operator": "Exists" },
            { "key": "node.kubernetes.io/disk-pressure", "effect": "NoSchedule" },
            { "key": "node.kubernetes.io/memory-pressure", "effect": "NoSchedule" },
        ]);
        if let Workload::ControllerDaemonSet | Workload::ControllerDeployment(_) = component.workload {
            // They have no other place, so the user's taints of controllers must not keep them out.
            spec["tolerations"] = json!([{ "operator": "Exists", "effect": "NoSchedule" }]);
        }
    }
    if form == Form::Template {
        let mounts_itself = component.service_account.is_none() || component.has_token_file();
        spec["automountServiceAccountToken"] = json!(!mounts_itself);
        if let Some(account) = component.service_account {
            spec["serviceAccountName"] = json!(account);
        }
    }
    spec
}

fn container(component: &Component, form: Form) -> Value {
    let (command, args) = match &component.entry {
        Some(entry) => {
            let kayak = [format!("{BINARY_DIR}/kayak"), entry.command.into()];
            let words = kayak.into_iter().chain(entry.flags.clone()).chain(["--".into()]);
            (words.collect(), component.command.clone())
        }
        None => (component.command[..1].to_vec(), component.command[1..].to_vec()),
    };
    let mut container = json!({
        "name": component.name,
        "image": component.image,
        "imagePullPolicy": "IfNotPresent",
        "command": command,
        "args": args,
        "env": component.env.iter().map(env).collect::<Vec<_>>(),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": { "drop": ["ALL"] },
        },
        "volumeMounts": mounts(component),
    });
    if !component.capabilities.is_empty() {
        container["securityContext"]["capabilities"]["add"] = json!(component.capabilities);
    }
    container["resources"] = match form {
        Form::Temporary => temporary_resources(component),
        Form::Static | Form::Template => resources(component),
    };
    if !component.ports.is_empty() {
        let port = |&(name, protocol, number): &(&str, &str, u16)| json!({ "name": name, "protocol": protocol, "containerPort": number });
        container["ports"] = component.ports.iter().map(port).collect();
    }
    if form == Form::Temporary {
        return container;
    }
    if component.drain > 0 {
        container["lifecycle"] = json!({ "preStop": { "sleep": { "seconds": component.drain } } });
    }
    let probes = [
        // On a slow machine, CoreDNS waits many minutes for kube-proxy.
        ("startupProbe", &component.probes.startup, [1, 5, 1800]),
        ("readinessProbe", &component.probes.ready, [2, 5, 3]),
        ("livenessProbe", &component.probes.live, [20, 10, 4]),
    ];
    for (field, probe, [period, timeout, failures]) in probes {
        if let Some(probe) = probe {
            let mut value = action(probe);
            let [timeout, failures] = match probe {
                // The program reports the reason before the kubelet ends it. The agent restarts an instance that hangs sooner, and
                // knows one that lacks CPU time.
                Probe::Exec(_) => [STARTUP_WAIT + 5, 60],
                Probe::Http(..) | Probe::Https(..) => [timeout, failures],
            };
            value["periodSeconds"] = json!(period);
            value["timeoutSeconds"] = json!(timeout);
            value["failureThreshold"] = json!(failures);
            container[field] = value;
        }
    }
    container
}

fn action(probe: &Probe) -> Value {
    match probe {
        Probe::Exec(command) => json!({ "exec": { "command": command } }),
        Probe::Https(path, port) => json!({ "httpGet": { "path": path, "port": port, "scheme": "HTTPS" } }),
        Probe::Http(path, port, None) => json!({ "httpGet": { "path": path, "port": port } }),
        Probe::Http(path, port, Some(host)) => {
            json!({ "httpGet": { "path": path, "port": port, "host": host } })
        }
    }
}

fn env(env: &Env) -> Value {
    match env {
        Env::Field(name, path) => {
            json!({ "name": name, "valueFrom": { "fieldRef": { "apiVersion": "v1", "fieldPath": path } } })
        }
        Env::Text(name, value) => json!({ "name": name, "value": value }),
    }
}

/// Requests and limits: the configuration's, or else kayak's defaults. The API rejects a request above the limit, so
/// a default request shrinks to it.
fn resources(component: &Component) -> Value {
    let Resources { requests, limits } = &component.resources;
    let one = |own: String, request: &Option<Quantity>, limit: &Option<Quantity>| {
        let above = |limit: &&Quantity| {
            own.parse::<Quantity>().is_ok_and(|own| own.thousandths() > limit.thousandths())
        };
        request.as_ref().or(limit.as_ref().filter(above)).map_or(own.clone(), ToString::to_string)
    };
    let mut value = json!({
        "requests": {
            "cpu": one(format!("{}m", component.cpu), &requests.cpu, &limits.cpu),
            "memory": one(format!("{}Mi", component.memory), &requests.memory, &limits.memory),
        },
    });
    for (name, limit) in [("cpu", &limits.cpu), ("memory", &limits.memory)] {
        if let Some(limit) = limit {
            value["limits"][name] = json!(limit);
        }
    }
    value
}

/// Without requests, the only API server would get almost no CPU time while other pods start. Half the defaults leave room for
/// the self-hosted control plane on one core, and a static pod preempts others for what it requests.
fn temporary_resources(component: &Component) -> Value {
    let (cpu, memory) = (component.cpu / 2, component.memory / 2);
    json!({ "requests": { "cpu": format!("{cpu}m"), "memory": format!("{memory}Mi") } })
}

fn mounts(component: &Component) -> Vec<Value> {
    let read_only = |name: &str, path: &str| json!({ "name": name, "mountPath": path, "readOnly": true });
    let (secrets, config) = (secret_dir(component.name), config_dir(component.name));
    let own = [
        (component.uses_kayak(), "kayak", BINARY_DIR),
        (!component.secrets.is_empty(), "secrets", secrets.as_str()),
        (component.has_token_file(), TOKEN, &secrets),
        (!component.config.is_empty(), "config", &config),
    ];
    let own = own.into_iter().filter(|(has_it, ..)| *has_it).map(|(_, name, path)| read_only(name, path));
    let dirs = component.host_dirs.iter().map(|dir| {
        if dir.writable {
            json!({ "name": dir.name, "mountPath": dir.path })
        } else {
            read_only(dir.name, dir.path)
        }
    });
    let files = component.host_files.iter().map(|file| read_only(file.name, file.path));
    own.chain(dirs).chain(files).collect()
}

fn volumes(component: &Component) -> Vec<Value> {
    let host_path = |name: &str, path: &str, kind: &str| json!({ "name": name, "hostPath": { "path": path, "type": kind } });
    let mut volumes = Vec::new();
    if component.uses_kayak() {
        volumes.push(host_path("kayak", BINARY_DIR, "Directory"));
    }
    if !component.secrets.is_empty() {
        // On a new controller the pod waits until the agent has received the files.
        volumes.push(host_path("secrets", &format!("{SECRETS_DIR}/{}", component.name), "Directory"));
    }
    if component.has_token_file() {
        let token = json!({ "path": TOKEN, "expirationSeconds": TOKEN_SECONDS });
        volumes
            .push(json!({ "name": TOKEN, "projected": { "sources": [{ "serviceAccountToken": token }] } }));
    }
    if !component.config.is_empty() {
        volumes
            .push(json!({ "name": "config", "configMap": { "name": component.name, "defaultMode": 0o400 } }));
    }
    volumes.extend(component.host_dirs.iter().map(|d| host_path(d.name, d.path, "DirectoryOrCreate")));
    volumes.extend(component.host_files.iter().map(|f| host_path(f.name, f.path, "File")));
    volumes
}
