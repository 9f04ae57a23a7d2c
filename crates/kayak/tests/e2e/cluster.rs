//! A test cluster, driven through the `kayak` binary as a user drives it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use kayak_core::node::Status;
use serde_json::Value;

use crate::image;
use crate::netns::Netns;

pub const KAYAK: &str = env!("CARGO_BIN_EXE_kayak");

/// The only node of most clusters.
pub const FIRST: &str = "controller-0";

/// How long to wait for conditions without a documented limit.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// A cluster with its own address ranges. Dropping it removes it, and prints its logs and events if the scenario failed.
pub struct Cluster {
    pub name: String,
    config: PathBuf,
    /// The network namespace that kayak runs in, if not that of the tests.
    netns: Option<Netns>,
    state: PathBuf,
    /// A program with its arguments that runs kayak.
    wrapper: Vec<String>,
    is_removed_at_drop: bool,
}

impl Cluster {
    /// `index` selects address ranges that no other cluster has. `settings` are lines of YAML; those that come first and
    /// are indented belong to `network`.
    pub fn new(name: &str, index: u8, settings: &str) -> Self {
        let (pods, services) = (200 + index, 100 + index);
        Self::with_config(
            name,
            &format!(
                "name: {name}\nnetwork:\n  egress: false\n  nodes: 10.253.{index}.0/24\n  \
                 pods: 10.{pods}.0.0/16\n  services: 10.{services}.0.0/16\n{settings}"
            ),
        )
    }

    /// The same with IPv4 and IPv6; the IPv6 ranges begin with `fd00:INDEX`.
    pub fn dual_stack(name: &str, index: u8, ipv6_first: bool, settings: &str) -> Self {
        let cluster = Self::new(name, index, settings);
        let both = |line: &str| {
            let ranges = [("  nodes: ", "1::/64"), ("  pods: ", "2::/56"), ("  services: ", "3::/112")];
            let found =
                ranges.iter().find_map(|(field, ipv6)| Some((field, line.strip_prefix(field)?, ipv6)));
            let Some((field, ipv4, ipv6)) = found else { return format!("{line}\n") };
            let ipv6 = format!("'fd00:{index}:{ipv6}'");
            let (first, second) = if ipv6_first { (ipv6.as_str(), ipv4) } else { (ipv4, ipv6.as_str()) };
            format!("{field}[{first}, {second}]\n")
        };
        cluster.write_config(&cluster.read_config().lines().map(both).collect::<String>());
        cluster
    }

    pub fn with_config(name: &str, config: &str) -> Self {
        let path = scratch().join(format!("{name}.yaml"));
        std::fs::write(&path, config).unwrap();
        Self {
            name: name.into(),
            config: path,
            netns: None,
            state: state(),
            wrapper: Vec::new(),
            is_removed_at_drop: true,
        }
    }

    /// Runs kayak in the network namespace that stands for another machine.
    pub fn on(mut self, machine: &Netns) -> Self {
        self.netns = Some(machine.clone());
        self
    }

    /// Keeps the state in another directory, as another machine does.
    pub fn with_state(mut self, state: PathBuf) -> Self {
        self.state = state;
        self
    }

    pub fn with_wrapper(mut self, wrapper: Vec<String>) -> Self {
        self.wrapper = wrapper;
        self
    }

    /// For a second view of a cluster.
    pub fn without_removal(mut self) -> Self {
        self.is_removed_at_drop = false;
        self
    }

    pub fn config(&self) -> &str {
        self.config.to_str().unwrap()
    }

    pub fn read_config(&self) -> String {
        std::fs::read_to_string(&self.config).unwrap()
    }

    pub fn write_config(&self, text: &str) {
        std::fs::write(&self.config, text).unwrap();
    }

    /// The directory that kayak keeps for this cluster.
    pub fn directory(&self) -> PathBuf {
        self.state.join(&self.name)
    }

    pub fn assets(&self) -> PathBuf {
        self.directory().join("assets")
    }

    /// The bundle's kubectl, for use without kayak.
    pub fn kubectl_program(&self) -> PathBuf {
        self.directory().join("bin/kubectl")
    }

    /// A `kayak` command about this cluster.
    pub fn command(&self, arguments: &[&str]) -> Command {
        self.command_of(KAYAK, arguments)
    }

    /// The same of another version of kayak.
    pub fn command_of(&self, kayak: &str, arguments: &[&str]) -> Command {
        self.program(&[&[kayak, "--cluster", &self.name], arguments].concat())
    }

    /// A program that runs where kayak does.
    pub fn program(&self, words: &[&str]) -> Command {
        let mut words = self.wrapper.iter().map(String::as_str).chain(words.iter().copied());
        let program = words.next().unwrap();
        let mut command =
            self.netns.as_ref().map_or_else(|| Command::new(program), |netns| netns.command(program));
        command.args(words).env("KAYAK_STATE_DIR", &self.state).stdin(Stdio::null());
        command
    }

    /// Runs kayak, which must succeed, and returns its standard output.
    pub fn kayak(&self, arguments: &[&str]) -> String {
        succeed(&mut self.command(arguments))
    }

    /// Runs kayak, which must end with `code` and print `words`.
    pub fn expect(&self, code: i32, arguments: &[&str], words: &[&str]) -> String {
        expect(code, &mut self.command(arguments), words)
    }

    /// Runs `kayak up` with the configuration file.
    pub fn up(&self) -> String {
        self.kayak(&["up", "--config", self.config()])
    }

    /// Runs `kayak up`, which must find nothing to do.
    pub fn assert_up_changes_nothing(&self) {
        let events = self.kayak(&["--output", "json", "up", "--config", self.config()]);
        assert_eq!(events.trim(), "", "a step or a phase");
    }

    pub fn assert_plan_is_empty(&self) {
        // A kubelet that has just restarted reports its pods as not ready for a moment.
        let plan = eventually("ready pods", || {
            let plan = self.kayak(&["plan"]);
            if plan.starts_with("verify:") { Err(plan) } else { Ok(plan) }
        });
        assert_eq!(plan.trim(), "nothing to do");
    }

    /// `kayak status` as JSON, and whether it says that the cluster is healthy.
    pub fn status(&self) -> (Value, bool) {
        let output = self.command(&["status", "--output=json"]).output().unwrap();
        let healthy = output.status.code() == Some(0);
        assert!(healthy || output.status.code() == Some(1), "{}", show(&output));
        (serde_json::from_slice(&output.stdout).unwrap(), healthy)
    }

    /// Runs kubectl, which must succeed, and returns its standard output.
    pub fn kubectl(&self, arguments: &[&str]) -> String {
        succeed(&mut self.kubectl_command(arguments))
    }

    /// The same in the namespace `kube-system`.
    pub fn kube_system(&self, arguments: &[&str]) -> String {
        self.kubectl(&[&["-n", "kube-system"], arguments].concat())
    }

    pub fn try_kubectl(&self, arguments: &[&str]) -> Output {
        self.kubectl_command(arguments).output().unwrap()
    }

    pub fn kubectl_command(&self, arguments: &[&str]) -> Command {
        self.command(&[&["kubectl"], arguments].concat())
    }

    /// `kubectl get` as JSON.
    pub fn get(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.kubectl(&[&["get", "-o", "json"], arguments].concat())).unwrap()
    }

    /// The objects that `kubectl get` lists.
    pub fn list(&self, arguments: &[&str]) -> Vec<Value> {
        self.get(arguments)["items"].as_array().unwrap().clone()
    }

    pub fn apply(&self, manifest: &str) {
        succeed(&mut self.apply_command(manifest));
    }

    pub fn apply_command(&self, manifest: &str) -> Command {
        let path = scratch().join(format!("{}-manifest.yaml", self.name));
        std::fs::write(&path, manifest).unwrap();
        self.kubectl_command(&["apply", "-f", path.to_str().unwrap()])
    }

    /// Waits for a kubectl command to succeed with an output that is `accepted`.
    pub fn wait_for(&self, arguments: &[&str], accepted: impl Fn(&str) -> bool) -> String {
        eventually(&format!("kubectl {}", arguments.join(" ")), || {
            let output = self.try_kubectl(arguments);
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            if output.status.success() && accepted(&text) { Ok(text) } else { Err(show(&output)) }
        })
    }

    pub fn wait_for_rollout(&self, workload: &str) {
        self.kube_system(&["rollout", "status", workload, "--timeout=120s"]);
    }

    /// Loads the image [`image::WEB`], and waits until pods can be created.
    pub fn load_web_image(&self) {
        let archive = image::docker_archive(image::WEB);
        self.kayak(&["image", "load", archive.to_str().unwrap()]);
        self.wait_for(&["get", "serviceaccount", "default", "-o", "name"], |name| !name.is_empty());
    }

    /// Runs a command in a node.
    pub fn shell(&self, node: &str, arguments: &[&str]) -> String {
        self.kayak(&[&["node", "shell", node, "--"], arguments].concat())
    }

    /// Runs a shell script in a node.
    pub fn script(&self, node: &str, script: &str) -> String {
        self.shell(node, &["sh", "-c", script])
    }

    pub fn agent_status(&self, node: &str) -> Status {
        serde_json::from_str(&self.shell(node, &["kayak", "agent-status"])).unwrap()
    }

    /// The pods of `kube-system`, and when their containers were started.
    pub fn containers_started(&self) -> BTreeMap<String, String> {
        self.containers_started_in("kube-system")
    }

    pub fn containers_started_in(&self, namespace: &str) -> BTreeMap<String, String> {
        let path = "jsonpath={range .items[*]}{.metadata.deletionTimestamp}/{.metadata.name}/{.status.containerStatuses[*].state.running.startedAt}{'\\n'}{end}";
        let list = self.kubectl(&["-n", namespace, "get", "pods", "-o", path]);
        // Those that terminate vanish at any time.
        let pods = list.lines().filter_map(|line| line.strip_prefix('/')?.split_once('/'));
        pods.map(|(pod, started)| (pod.to_owned(), started.to_owned())).collect()
    }

    /// Host and port of the API for clients outside the nodes.
    pub fn api(&self) -> String {
        let server =
            self.kubectl(&["config", "view", "--minify", "-o", "jsonpath={.clusters[0].cluster.server}"]);
        server.trim().trim_start_matches("https://").to_owned()
    }
}

impl AsRef<Self> for Cluster {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.is_removed_at_drop {
            return;
        }
        if !thread::panicking() {
            self.kayak(&["down", "--yes", "--now"]);
            return;
        }
        self.print_diagnostics();
        // A node that controls another machine's cluster must be stopped first. A second panic would abort the tests.
        for arguments in [&["stop", "--now"][..], &["down", "--yes", "--now"]] {
            let _ = self.command(arguments).output();
        }
    }
}

/// A `kayak` command without a cluster.
pub fn kayak(arguments: &[&str]) -> Command {
    let mut command = Command::new(KAYAK);
    command.args(arguments).env("KAYAK_STATE_DIR", state()).stdin(Stdio::null());
    command
}

/// The directory for files of the tests, on the file system of the checkout.
pub fn scratch() -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("e2e");
    std::fs::create_dir_all(&directory).unwrap();
    directory
}

/// An empty directory in [`scratch`].
pub fn empty_directory(name: &str) -> PathBuf {
    let directory = scratch().join(name);
    if directory.exists() {
        std::fs::remove_dir_all(&directory).unwrap();
    }
    std::fs::create_dir_all(&directory).unwrap();
    directory
}

pub fn state() -> PathBuf {
    scratch().join("state")
}

/// The state directory of the second machine.
pub fn guest_state() -> PathBuf {
    scratch().join("guest-state")
}

/// Runs a command that must succeed and returns its standard output.
pub fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}\n{}", show(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command that must end with `code` and print `words`; returns all that it printed.
pub fn expect(code: i32, command: &mut Command, words: &[&str]) -> String {
    let output = command.output().unwrap();
    let text = show(&output);
    assert_eq!(output.status.code(), Some(code), "{command:?}\n{text}");
    for word in words {
        assert!(text.contains(word), "{command:?} does not print `{word}`: {text}");
    }
    text
}

/// Exit status, standard output and standard error.
pub fn show(output: &Output) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    format!("{}\n{}{}", output.status, text(&output.stdout), text(&output.stderr))
}

/// Polls until `check` succeeds. Other processes change what it looks at, so there is no event to wait for.
pub fn eventually<T>(what: &str, check: impl Fn() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(reason) => assert!(start.elapsed() < TIMEOUT, "timed out waiting for {what}: {reason}"),
        }
        // Checks use the CPU that the cluster needs, so a long wait has fewer of them.
        thread::sleep((start.elapsed() / 10).clamp(Duration::from_millis(200), Duration::from_millis(500)));
    }
}

/// Repeats a command until it prints `word`, and returns all that it printed.
pub fn until_printed(word: &str, command: impl Fn() -> Command) -> String {
    eventually(word, || {
        let text = show(&command().output().unwrap());
        if text.contains(word) { Ok(text) } else { Err(text) }
    })
}

/// A process that is killed when the value is dropped.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Both fail if the process has ended and was waited for, which is fine.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
