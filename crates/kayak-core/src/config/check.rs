//! Validation of settings that are well-formed but cannot work.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::label::{is_dns_label, is_interface, label};
use super::numbering::{MAX_CONTROLLERS, Role, most_workers};
use super::owned::{self, Owned};
use super::path::Path;
use super::problem::Problem;
use super::{
    Config, Environment, ExtraArgs, Network, NetworkMode, NodeSettings, Resources, cluster_name, ranges,
    registries, vip,
};
use crate::base::names::{CONTROLLER_LABEL, KUBE_APISERVER, KUBE_PROXY, KUBELET, WORKER_LABEL};
use crate::object::MANAGED_BY;

pub(super) fn problems(config: &Config) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Err(message) = cluster_name(&config.name) {
        problems.push(Problem::new(Path::to("name"), message, "such as `home` or `lab-2`"));
    }
    counts(config, &mut problems);
    super::machines::problems(config, &mut problems);
    controller_label(config, &mut problems);
    interface(&config.network, &mut problems);
    ranges::problems(&config.network, &mut problems);
    components(config, &mut problems);
    admission(config, &mut problems);
    kubelet(config, &mut problems);
    nodes(config, &mut problems);
    registries::problems(config, &mut problems);
    super::backup::problems(&config.backup, &mut problems);
    vip::problems(config, &mut problems);
    super::load_balancer::problems(config, &mut problems);
    super::add_ons::problems(config, &mut problems);
    super::authentication::problems(&config.api, &mut problems);
    problems
}

pub(super) fn kubernetes(config: &Config, minors: &[&str]) -> Option<Problem> {
    let minor = config.kubernetes.as_deref().filter(|minor| !minors.contains(minor))?;
    let known: Vec<_> = minors.iter().map(|minor| format!("`\"{minor}\"`")).collect();
    let hint = format!("write one of {}, or use another version of kayak", known.join(", "));
    Some(Problem::new(Path::to("kubernetes"), format!("this kayak has no Kubernetes {minor}"), hint))
}

fn counts(config: &Config, problems: &mut Vec<Problem>) {
    if !(1..=MAX_CONTROLLERS).contains(&config.controllers) {
        let message = format!("a cluster cannot have {} control-plane nodes", config.controllers);
        let hint = format!("use 1, or 3 to survive the loss of one; the maximum is {MAX_CONTROLLERS}");
        problems.push(Problem::between(["controllers", "machines"].map(Path::to), message, hint));
    }
    if !config.controllers_run_pods && config.workers == 0 && !config.join {
        let message = "with `controllersRunPods: false` and no worker, no node would run your pods";
        problems.push(Problem::new(
            Path::to("controllersRunPods"),
            message,
            "remove it until there is a worker",
        ));
    }
    if config.network.mode == NetworkMode::Host {
        if (config.controllers, config.workers) != (1, 0) && config.machines.is_empty() {
            let message = "with `network.mode: host`, a machine has only one node";
            let hint = "remove `controllers` and `workers`, or use `network.mode: bridge`";
            problems.push(Problem::between(["workers", "controllers"].map(Path::to), message, hint));
        }
        return;
    }
    if config.join {
        let message =
            "`join` needs `network.mode: host`: other machines cannot reach a bridge of this machine";
        let hint = "write `mode: host` below `network`, and the `interface` that other machines reach";
        problems.push(Problem::new(Path::to("join"), message, hint));
    }
    let most = most_workers(config.network.nodes);
    if config.workers > most {
        let message =
            format!("`network.nodes: {}` is too small for {} workers", config.network.nodes, config.workers);
        let hint = format!("use at most {most}, or a larger range, such as 10.254.0.0/20");
        problems.push(Problem::between(["workers", "machines"].map(Path::to), message, hint));
    }
}

fn interface(network: &Network, problems: &mut Vec<Problem>) {
    let path = |field: &str| Path::to("network").field(field);
    for (index, name) in network.publish.iter().enumerate().filter(|(_, name)| !is_interface(name)) {
        let message = format!("`{name}` is not a usable interface");
        problems.push(Problem::new(
            path("publish").item(index),
            message,
            "such as `eth0`; `ip address` lists them",
        ));
    }
    problems.extend(match (network.mode, network.interface.as_deref()) {
        (NetworkMode::Host, None) => Some(Problem::new(
            path("mode"),
            "`network.mode: host` needs `network.interface`",
            "set the interface at which the cluster is reachable, such as `interface: tun0`",
        )),
        (NetworkMode::Bridge, Some(_)) => Some(Problem::of_name(
            path("interface"),
            "`network.interface` needs `network.mode: host`",
            "remove it, or set the mode",
        )),
        (NetworkMode::Host, Some(name)) if !is_interface(name) => {
            let message = format!("`network.interface: {name}` is not a usable interface");
            Some(Problem::new(path("interface"), message, "such as `tun0`; `ip address` lists them"))
        }
        (NetworkMode::Bridge, None) | (NetworkMode::Host, Some(_)) => None,
    });
}

fn components(config: &Config, problems: &mut Vec<Problem>) {
    let root = Path::to("components");
    for (name, overrides) in config.components.all() {
        let path = root.field(name);
        flags(name, &overrides.extra_args, &path.field("extraArgs"), problems);
        environment(&overrides.env, &path.field("env"), problems);
        resources(&overrides.resources, &path.field("resources"), problems);
    }
    let path = root.field(KUBE_PROXY);
    for flag in config.components.kube_proxy.extra_args.keys() {
        if !owned::PROXY_FLAGS.contains(&flag.as_str()) {
            let message = format!("kube-proxy ignores the flag `{flag}` because it has a configuration file");
            let hint = "set the field of KubeProxyConfiguration below `components.kube-proxy.config`";
            problems.push(Problem::of_name(path.field("extraArgs").field(flag), message, hint));
        }
    }
    fields(owned::fields(KUBE_PROXY), &config.components.kube_proxy.config, &path.field("config"), problems);
}

/// Without NodeRestriction, a node could change objects of other nodes and read the Secrets of their pods. A list of
/// plugins in `extraArgs` replaces kayak's list.
fn admission(config: &Config, problems: &mut Vec<Problem>) {
    const NEEDED: &str = "NodeRestriction";
    let extra = &config.components.kube_apiserver.extra_args;
    for (flag, must_have) in [("enable-admission-plugins", true), ("disable-admission-plugins", false)] {
        let Some(plugins) = extra.get(flag) else { continue };
        let names = plugins.values().iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        if names.split(',').any(|name| name.trim() == NEEDED) != must_have {
            let path = Path::to("components").field(KUBE_APISERVER).field("extraArgs").field(flag);
            let message = format!("`{flag}: {names}` lets nodes read the Secrets of other nodes");
            let verb = if must_have { "add" } else { "remove" };
            problems.push(Problem::new(path, message, format!("{verb} `{NEEDED}`")));
        }
    }
}

fn kubelet(config: &Config, problems: &mut Vec<Problem>) {
    let path = Path::to(KUBELET);
    flags(KUBELET, &config.kubelet.extra_args, &path.field("extraArgs"), problems);
    environment(&config.kubelet.env, &path.field("env"), problems);
    fields(owned::fields(KUBELET), &config.kubelet.config, &path.field("config"), problems);
}

fn flags(component: &str, extra: &ExtraArgs, path: &Path, problems: &mut Vec<Problem>) {
    for (flag, value) in extra {
        let path = path.field(flag);
        let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
        if flag.starts_with('-') || flag.is_empty() || !flag.chars().all(is_name) {
            let name = flag.trim_start_matches('-');
            let hint = format!("write the name without dashes and the value after the colon: `{name}: …`");
            problems.push(Problem::of_name(path, format!("`{flag}` is not the name of a flag"), hint));
        } else if let Some(reason) = owned::refusal(owned::flags(component), flag) {
            let message = format!("the flag `{flag}` of {component} cannot be set: it {reason}");
            problems.push(Problem::of_name(path, message, "remove it"));
        } else if value.values().is_empty() {
            let message = format!("the flag `{flag}` has no value");
            problems.push(Problem::of_name(path, message, "add a value, or remove the flag"));
        }
    }
}

fn environment(env: &Environment, path: &Path, problems: &mut Vec<Problem>) {
    for name in env.keys() {
        let path = path.field(name);
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
        if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) || !name.chars().all(fits) {
            let message = format!("`{name}` is not the name of an environment variable");
            problems.push(Problem::of_name(path, message, "use letters, digits and `_`, and no digit first"));
        } else if let Some(reason) = owned::refusal(std::slice::from_ref(&owned::VARIABLES), name) {
            let message = format!("the variable `{name}` cannot be set: it {reason}");
            problems.push(Problem::of_name(path, message, "remove it"));
        }
    }
}

fn resources(resources: &Resources, path: &Path, problems: &mut Vec<Problem>) {
    let (requests, limits) = (&resources.requests, &resources.limits);
    for (name, request, limit) in
        [("cpu", &requests.cpu, &limits.cpu), ("memory", &requests.memory, &limits.memory)]
    {
        if let (Some(request), Some(limit)) = (request, limit)
            && request.thousandths() > limit.thousandths()
        {
            let message = format!("the request of {request} is higher than the limit of {limit}");
            let paths = ["requests", "limits"].map(|kind| path.field(kind).field(name));
            problems.push(Problem::between(paths, message, "lower the request or raise the limit"));
        }
    }
}

fn fields(owned: &[Owned], config: &Map<String, Value>, path: &Path, problems: &mut Vec<Problem>) {
    for owned in owned {
        for name in owned.names {
            if let Some(path) = find_field(name, config, path) {
                let message = format!("the field `{name}` cannot be set: it {}", owned.reason);
                problems.push(Problem::of_name(path, message, "remove it"));
            }
        }
    }
}

/// Finds a field such as `conntrack.min`, or a value that replaces the object around it.
fn find_field(name: &str, config: &Map<String, Value>, path: &Path) -> Option<Path> {
    let (mut path, mut object) = (path.clone(), config);
    for step in name.split('.') {
        let value = object.get(step)?;
        path = path.field(step);
        let Some(inner) = value.as_object() else { break };
        object = inner;
    }
    Some(path)
}

fn nodes(config: &Config, problems: &mut Vec<Problem>) {
    let counts =
        [(Role::Controller, config.controllers.min(MAX_CONTROLLERS)), (Role::Worker, config.workers)];
    let known =
        counts.into_iter().flat_map(|(role, count)| (0..count).map(move |index| role.node_name(index)));
    let known: Vec<_> = known.collect();
    let mut names = BTreeSet::new();
    for (index, node) in config.nodes.iter().enumerate() {
        let path = Path::to("nodes").item(index);
        let mut refuse = |field: &str, message: String, hint: String| {
            problems.push(Problem::new(path.field(field), message, hint));
        };
        // The numbers of nodes on several machines may have gaps.
        let may_exist = !config.machines.is_empty() && Role::of_node_name(&node.name).is_some();
        let may_join = config.join && node.is_of_joined() && is_dns_label(&node.name);
        if may_join
            && !(node.mounts.is_empty()
                && node.devices.is_empty()
                && node.packages.is_empty()
                && node.memory.is_none())
        {
            let message =
                format!("`{}` would be a node that joins, which has only labels and taints here", node.name);
            refuse("name", message, "pass its other settings to `kayak join --config`".into());
        }
        if !known.contains(&node.name) && !may_exist && !may_join {
            let [first, last] = [known.first(), known.last()].map(|name| name.map_or("", String::as_str));
            refuse(
                "name",
                format!("there is no node `{}`", node.name),
                format!("from `{first}` to `{last}`"),
            );
        } else if !names.insert(&node.name) {
            let hint = "write all settings of a node in one item";
            refuse("name", format!("`{}` is listed twice", node.name), hint.into());
        }
        // The control plane alone needs this much.
        if let Some(memory) = node.memory.as_ref().filter(|memory| memory.units() < 512 << 20) {
            let hint = "use at least 512Mi; 2Gi leaves room for pods";
            refuse("memory", format!("{memory} of memory is not enough for a node"), hint.into());
        }
        if node.may_control && Role::of_node_name(&node.name) != Some(Role::Worker) {
            refuse("mayControl", format!("`{}` is not a worker", node.name), "remove the setting".into());
        }
        labels(node, &config.controller_label.name, &path.field("labels"), problems);
        taints(node, &path.field("taints"), problems);
        mounts(node, &path.field("mounts"), problems);
        devices(node, &path.field("devices"), problems);
        packages(node, &path, problems);
    }
}

/// Labels that the kubelet sets itself.
const KUBELET_LABELS: [&str; 5] = [
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
];

fn controller_label(config: &Config, problems: &mut Vec<Problem>) {
    let name = config.controller_label.name.as_str();
    if KUBELET_LABELS.contains(&name) || [WORKER_LABEL, MANAGED_BY].contains(&name) {
        let message = format!("the label `{name}` cannot mark control-plane nodes: other nodes have it too");
        problems.push(Problem::new(Path::to("controllerLabel"), message, "such as `master=true`"));
    }
    // Control-plane nodes always have this label without a value, for other tools.
    if name == CONTROLLER_LABEL && !config.controller_label.value.is_empty() {
        let message = format!("the label `{name}` cannot have a value");
        problems.push(Problem::new(Path::to("controllerLabel"), message, "remove `=` and the value"));
    }
}

fn labels(node: &NodeSettings, controller_label: &str, path: &Path, problems: &mut Vec<Problem>) {
    for (name, value) in &node.labels {
        let path = path.field(name);
        if [CONTROLLER_LABEL, controller_label].contains(&name.as_str())
            || KUBELET_LABELS.contains(&name.as_str())
        {
            let message = format!("the label `{name}` cannot be set: kayak or the kubelet sets it");
            problems.push(Problem::of_name(path, message, "use another name"));
        } else if let Err(rule) = label(name, value) {
            problems.push(Problem::of_name(path, format!("`{name}: {value}` is not a label"), rule));
        }
    }
}

fn taints(node: &NodeSettings, path: &Path, problems: &mut Vec<Problem>) {
    for (index, taint) in node.taints.iter().enumerate() {
        let path = path.item(index).field("key");
        if let Err(rule) = label(&taint.key, &taint.value) {
            let message = format!("`{}={}` is not a taint", taint.key, taint.value);
            problems.push(Problem::new(path.clone(), message, rule));
        }
        let mut before = node.taints[..index].iter();
        if before.any(|other| (&other.key, other.effect) == (&taint.key, taint.effect)) {
            let message = format!("the taint `{}` is listed twice with the same effect", taint.key);
            problems.push(Problem::new(path, message, "remove one"));
        }
    }
}

/// Directories that a node needs itself.
const NODE_DIRECTORIES: [&str; 12] =
    ["/bin", "/dev", "/etc", "/lib", "/opt", "/proc", "/run", "/sbin", "/sys", "/tmp", "/usr", "/var"];

fn mounts(node: &NodeSettings, path: &Path, problems: &mut Vec<Problem>) {
    for (index, mount) in node.mounts.iter().enumerate() {
        let path = path.item(index);
        for (field, value) in [("host", &mount.host), ("node", mount.node())] {
            if !is_plain(value) {
                let message = format!("`{value}` is not an absolute path");
                problems.push(Problem::new(path.field(field), message, "start with `/` and avoid `..`"));
            }
        }
        let at = mount.node();
        if at == "/" || NODE_DIRECTORIES.iter().any(|own| at == own) || at.starts_with("/etc/kubernetes") {
            let message = format!("a mount at `{at}` would hide files that the node needs");
            let hint = "use another path in the node, such as `node: /srv/media`";
            problems.push(Problem::between([path.field("node"), path.field("host")], message, hint));
        }
    }
}

fn devices(node: &NodeSettings, path: &Path, problems: &mut Vec<Problem>) {
    for (index, device) in node.devices.iter().enumerate() {
        if !is_plain(device) || !device.starts_with("/dev/") {
            let message = format!("`{device}` is not the path of a device");
            problems.push(Problem::new(path.item(index), message, "such as /dev/dri/renderD128"));
        }
    }
}

fn packages(node: &NodeSettings, path: &Path, problems: &mut Vec<Problem>) {
    let is_letter = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    for (index, name) in node.packages.iter().enumerate() {
        if !name.starts_with(is_letter) || !name.chars().all(|it| is_letter(it) || "+-.".contains(it)) {
            let message = format!("`{name}` is not the name of a Debian package");
            problems.push(Problem::new(path.field("packages").item(index), message, "such as cifs-utils"));
        }
    }
    for (index, source) in node.package_sources.iter().enumerate() {
        if !source.starts_with("deb ") || source.contains('\n') || source.split_whitespace().count() < 3 {
            let message = format!("`{source}` is not a line of `sources.list`");
            let hint = "such as `deb http://mirror.example.com/debian bookworm main`";
            problems.push(Problem::new(path.field("packageSources").item(index), message, hint));
        }
    }
}

fn is_plain(path: &camino::Utf8Path) -> bool {
    path.is_absolute() && !path.components().any(|part| part.as_str() == "..")
}
