//! kubeadm, in the same node image, with the same driver and programs as kayak.
//!
//! Where conditions must differ, kubeadm has the advantage: its clock starts when its nodes run containerd, and it skips the
//! checks of the machine.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use futures::future::try_join_all;
use ipnet::Ipv4Net;
use kayak_bundle::Bundle;
use kayak_engine::driver::local::{Local, Paths};
use kayak_engine::driver::{ClusterNetwork, ClusterSpec, Driver as _, NodeId, NodeNetwork, NodeSpec};
use tokio::process::Command;

use crate::command;
use crate::environment::{ADDRESS, Environment, GATEWAY, NODE_DIR, NODES, PODS, SERVICES, write};
use crate::error::BenchError;
use crate::installer::{FIRST, Installer, Phase, Shape, Up, finish, image, place_prober, wait_for_file};

/// Process 1 of a node, which does what systemd does on a machine.
const INIT: &str = include_str!("kubeadm/init.sh");
const CONFIG: &str = include_str!("kubeadm/kubeadm.yaml");
const JOIN: &str = include_str!("kubeadm/join.yaml");
const CONFLIST: &str = include_str!("kubeadm/10-ptp.conflist");
/// kayak has one CoreDNS on one node as well, and two on more nodes.
const ONE_COREDNS: &str = r#"{ "spec": { "replicas": 1 } }"#;
const REPOSITORY: &str = "kayak.local/kubeadm";

#[derive(Debug)]
pub struct Kubeadm {
    pub program: Utf8PathBuf,
    pub bundle: Arc<Bundle>,
    /// The configuration of containerd, as kayak renders it.
    pub containerd: String,
    /// The cluster's name.
    pub name: &'static str,
    /// With one controller.
    pub shape: Shape,
}

struct Node {
    id: NodeId,
    address: Ipv4Addr,
    /// The controller manager assigns ranges in the order in which nodes join.
    pods: Ipv4Net,
}

impl Kubeadm {
    fn driver(env: &Environment) -> Local {
        let paths = Paths { state: env.state.clone(), run: "/run/kayak".into(), cache: env.cache.clone() };
        Local::new(paths, env.kayak.clone()).without_network_daemon()
    }

    fn image(&self, name: &str) -> Result<&str, BenchError> {
        image(&self.bundle, name)
    }

    fn version(&self) -> Result<&str, BenchError> {
        Ok(self.image("kubernetes")?.rsplit(':').next().unwrap_or_default())
    }

    fn nodes(&self) -> Vec<Node> {
        let names = self.shape.nodes().into_iter();
        let ranges = (u32::from(PODS.network())..).step_by(256);
        let numbered = names.zip((u32::from(ADDRESS)..).zip(ranges));
        let node = |(name, (address, pods)): (String, (u32, u32))| Node {
            id: NodeId::new(self.name, &name),
            address: address.into(),
            pods: Ipv4Net::new_assert(pods.into(), 24),
        };
        numbered.map(node).collect()
    }

    async fn create_network(&self, driver: &Local) -> Result<(), BenchError> {
        let network = ClusterNetwork::Bridge { range: NODES.into(), gateway: GATEWAY.into(), second: None };
        let spec = ClusterSpec {
            publish: Vec::new(),
            tunnel: None,
            exposure: kayak_core::health::firewall::Exposure::default(),
            dns_relay: None,
            name: self.name.into(),
            image: self.image("node")?.to_owned(),
            network,
            pod_ranges: vec![PODS.into()],
            service_ranges: vec![SERVICES.into()],
            api_address: None,
            egress: false,
        };
        Ok(driver.prepare(&spec).await?)
    }

    /// Creates a node with everything that a prepared machine has.
    async fn start(&self, env: &Environment, driver: &Local, node: &Node) -> Result<(), BenchError> {
        let address = Ipv4Net::new_assert(node.address, NODES.prefix_len()).into();
        let spec = NodeSpec {
            storage: None,
            publishes: false,
            agent_format: kayak_core::base::format::AGENT,
            agent_digest: None,
            id: node.id.clone(),
            image: self.image("node")?.to_owned(),
            network: NodeNetwork::Bridge { address, gateway: GATEWAY.into(), second: None },
            memory_limit: None,
            mounts: Vec::new(),
            command: self.init(node),
        };
        driver.prepare_images().await?;
        driver.create(&spec).await?;
        self.write_files(env, node)?;
        driver.start(&node.id).await?;
        run_in_node(driver, &node.id, "until ctr version; do sleep 0.1; done").await?;
        self.tag_images(driver, &node.id).await
    }

    /// The command of process 1, with routes to the pods of other nodes: the pod network exists from the start.
    fn init(&self, node: &Node) -> Vec<String> {
        let mut command = ["bash", "-c", INIT, "init"].map(str::to_owned).to_vec();
        command.extend([node.address.to_string(), node.id.name.clone()]);
        for other in self.nodes().iter().filter(|other| other.address != node.address) {
            command.extend([other.pods.to_string(), other.address.to_string()]);
        }
        command
    }

    fn write_files(&self, env: &Environment, node: &Node) -> Result<(), BenchError> {
        let version = self.version()?;
        let fill = |text: &str| {
            let values = [
                ("$ADDRESS", node.address.to_string()),
                ("$FIRST", ADDRESS.to_string()),
                ("$NODE", node.id.name.clone()),
                ("$CLUSTER", self.name.to_owned()),
                ("$PODS", PODS.to_string()),
                ("$SERVICES", SERVICES.to_string()),
                ("$REPOSITORY", REPOSITORY.to_owned()),
                ("$VERSION", version.to_owned()),
                ("$SUBNET", node.pods.to_string()),
            ];
            values.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
        };
        let etc = env.node_dir(self.name, &node.id.name, "etc-kubernetes");
        let own = env.bench_dir(self.name, &node.id.name);
        let coredns = if self.shape == Shape::ONE { ONE_COREDNS } else { "{}" };
        write(&etc.join("containerd/config.toml"), &self.containerd)?;
        write(&etc.join("cni/net.d/10-ptp.conflist"), fill(CONFLIST))?;
        write(&etc.join("patches/corednsdeployment.json"), coredns)?;
        write(&own.join("kubeadm.yaml"), fill(CONFIG))?;
        write(&own.join("join.yaml"), fill(JOIN))?;
        fs::create_dir_all(etc.join("manifests"))?;
        fs::copy(&self.program, own.join("kubeadm"))?;
        Ok(())
    }

    /// Tags the bundle's images with the names that kubeadm expects.
    async fn tag_images(&self, driver: &Local, node: &NodeId) -> Result<(), BenchError> {
        let list = format!(
            "{NODE_DIR}/kubeadm config images list --image-repository={REPOSITORY} --kubernetes-version={}",
            self.version()?
        );
        let names = run_in_node(driver, node, &list).await?;
        let mut script = vec!["set -e".to_owned()];
        for name in names.lines() {
            let program = name.trim_start_matches(REPOSITORY).trim_start_matches('/');
            let program = program.split(':').next().unwrap_or_default();
            let image = if program.starts_with("kube-") { "kubernetes" } else { program };
            script.push(format!("ctr -n k8s.io images tag {} {name}", self.image(image)?));
        }
        run_in_node(driver, node, &script.join("\n")).await.map(drop)
    }
}

/// Runs a shell script in a node, which must succeed, and returns its standard output.
async fn run_in_node(driver: &Local, node: &NodeId, script: &str) -> Result<String, BenchError> {
    let output = driver.output(node, &["bash", "-c", script].map(str::to_owned)).await?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.code == 0 {
        return Ok(text(&output.stdout));
    }
    let (line, output_text) = (script.to_owned(), text(&output.stdout) + &text(&output.stderr));
    Err(BenchError::Failed { line, code: output.code, output: output_text })
}

/// Runs `init` on the first node, then `join` on all others at the same time.
async fn bring_up(driver: &Local, nodes: &[Node]) -> Result<Vec<Phase>, BenchError> {
    const LOG: &str = "--skip-phases=preflight > /var/log/kubeadm.log 2>&1";
    let (first, others) = nodes.split_at(1);
    let mut phases = Vec::new();
    for (phase, nodes, flags) in [
        ("init", first, "--config={}/kubeadm.yaml --skip-token-print --skip-certificate-key-print"),
        ("join", others, "--config={}/join.yaml"),
    ] {
        let start = Instant::now();
        let script = format!("{NODE_DIR}/kubeadm {phase} {} {LOG}", flags.replace("{}", NODE_DIR));
        try_join_all(nodes.iter().map(|node| run_in_node(driver, &node.id, &script))).await?;
        phases.push(Phase { name: phase.into(), seconds: start.elapsed().as_secs_f64(), last: None });
    }
    Ok(phases)
}

impl Installer for Kubeadm {
    fn name(&self) -> &'static str {
        self.name
    }

    fn shape(&self) -> Shape {
        self.shape
    }

    async fn up(&self, env: &Environment, logs: &Utf8Path) -> Result<Up, BenchError> {
        let (driver, nodes) = (Self::driver(env), self.nodes());
        self.create_network(&driver).await?;
        try_join_all(nodes.iter().map(|node| self.start(env, &driver, node))).await?;
        let pause = self.image("pause")?;
        let place = |node: &Node| place_prober(env, self.name, &node.id.name, pause);
        let answered: Vec<_> = nodes.iter().map(place).collect::<Result<_, _>>()?;

        let start = Instant::now();
        let tool = async { bring_up(&driver, &nodes).await.map(|phases| (phases, Instant::now())) };
        let wait = |file| wait_for_file(file, "an answer of cluster DNS", logs);
        let answers = try_join_all(answered.iter().map(|file| wait(file)));
        let ends = tokio::try_join!(tool, answers);
        // A failure is explained by the nodes' logs.
        finish(env, self, logs).await?;
        let ((mut phases, end), answers) = ends?;
        let dns = answers.into_iter().max().unwrap_or(end);
        let seconds = dns.saturating_duration_since(end).as_secs_f64();
        phases.push(Phase { name: "until DNS answers".into(), seconds, last: None });
        Ok(Up::new(start, end, dns, phases))
    }

    fn kubeconfig(&self, env: &Environment) -> Utf8PathBuf {
        env.node_dir(self.name, FIRST, "etc-kubernetes").join("admin.conf")
    }

    async fn down(&self, env: &Environment) -> Result<(), BenchError> {
        Ok(Self::driver(env).teardown(self.name).await.map(drop)?)
    }
}

/// Builds kubeadm from its Go module into the cache. Go skips what it has built before.
pub async fn build(env: &Environment, module: &Utf8Path, version: &str) -> Result<Utf8PathBuf, BenchError> {
    let output = env.cache.join("bench");
    fs::create_dir_all(&output)?;
    let mut go = Command::new("go");
    // With the flags of the bundle, Go takes most packages from its cache.
    go.args(["build", "-trimpath", "-buildvcs=false", "-gcflags=all=-dwarf=false", "-tags=netgo,osusergo"]);
    go.arg(format!("-ldflags=-s -w -X k8s.io/component-base/version.gitVersion={version}"));
    go.args(["-o", &format!("{output}/"), "k8s.io/kubernetes/cmd/kubeadm"]);
    go.current_dir(module).env("CGO_ENABLED", "0").env("GOFLAGS", "-mod=readonly").env("GOWORK", "off");
    command::run(&mut go).await?;
    Ok(output.join("kubeadm"))
}
