//! A scratch machine for nodes, and a search for everything that they could leave behind.

use camino::{Utf8Path, Utf8PathBuf};
use kayak_bundle::Bundle;
use kayak_engine::driver::local::{Local, Paths};
use kayak_engine::driver::{ClusterNetwork, ClusterSpec, Driver as _, NodeId, NodeNetwork, NodeSpec};
use kayak_engine::host::dirs::Dirs;
use tokio::sync::{Mutex, MutexGuard};

/// Process 1 of the nodes; it ends at SIGTERM.
const INIT: &str = "trap 'exit 0' TERM; echo up; sleep infinity & wait";

/// The directories of a driver, separate from those of real clusters.
pub(crate) struct Machine {
    _scratch: tempfile::TempDir,
    pub(crate) paths: Paths,
    pub(crate) driver: Local,
    pub(crate) cluster: String,
    /// The third byte of the nodes' range.
    subnet: u8,
    image: String,
    /// Each driver changes and restores the kernel's settings, and knows nothing of the others.
    _turn: MutexGuard<'static, ()>,
}

impl Machine {
    pub(crate) async fn new(cluster: &str, subnet: u8) -> Self {
        static TURN: Mutex<()> = Mutex::const_new(());
        let turn = TURN.lock().await;
        let cache = Dirs::from_env().cache;
        let bundle = Bundle::open(&cache.join("bundle")).expect("needs a built bundle");
        let mut images = bundle.images().iter().map(|image| image.reference().to_owned());
        let image = images.rfind(|image| image.contains("/node:")).unwrap();
        // Hard links need the cache's file system.
        let scratch = tempfile::tempdir_in(&cache).unwrap();
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let paths = Paths { state: root.join("state"), run: root.join("run"), cache };
        let driver = Local::new(paths.clone(), "/bin/true".into()).without_network_daemon();
        // Remains of a failed test.
        driver.teardown(cluster).await.unwrap();
        Self { _scratch: scratch, paths, driver, cluster: cluster.into(), subnet, image, _turn: turn }
    }

    pub(crate) fn id(&self, name: &str) -> NodeId {
        NodeId::new(&self.cluster, name)
    }

    pub(crate) fn cluster(&self, egress: bool) -> ClusterSpec {
        let subnet = self.subnet;
        ClusterSpec {
            publish: Vec::new(),
            tunnel: None,
            exposure: kayak_core::health::firewall::Exposure::default(),
            dns_relay: None,
            name: self.cluster.clone(),
            image: self.image.clone(),
            network: ClusterNetwork::Bridge {
                range: format!("10.253.{subnet}.0/24").parse().unwrap(),
                gateway: format!("10.253.{subnet}.1").parse().unwrap(),
                second: None,
            },
            pod_ranges: vec![format!("10.254.{subnet}.0/25").parse().unwrap()],
            service_ranges: vec![format!("10.254.{subnet}.128/25").parse().unwrap()],
            api_address: None,
            egress,
        }
    }

    pub(crate) fn node(&self, name: &str, last: u8) -> NodeSpec {
        NodeSpec {
            storage: None,
            publishes: false,
            agent_format: kayak_core::base::format::AGENT,
            agent_digest: None,
            id: self.id(name),
            image: self.image.clone(),
            network: NodeNetwork::Bridge {
                address: format!("10.253.{}.{last}/24", self.subnet).parse().unwrap(),
                gateway: format!("10.253.{}.1", self.subnet).parse().unwrap(),
                second: None,
            },
            memory_limit: Some(512 << 20),
            mounts: Vec::new(),
            command: ["bash", "-c", INIT].map(str::to_owned).into(),
        }
    }

    pub(crate) async fn up(&self, name: &str, last: u8) {
        self.driver.create(&self.node(name, last)).await.unwrap();
        self.driver.start(&self.id(name)).await.unwrap();
    }

    pub(crate) async fn sh(&self, name: &str, script: &str) -> (i32, String) {
        let command = ["bash", "-c", script].map(str::to_owned);
        let output = self.driver.output(&self.id(name), &command).await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap();
        (output.code, text.trim().to_owned())
    }

    /// When process 1 of a node was started, in ticks since the machine booted.
    pub(crate) async fn started(&self, name: &str) -> String {
        let (_, stat) = self.sh(name, "cat /proc/1/stat").await;
        stat.split(' ').nth(21).unwrap().to_owned()
    }

    /// The unpacked node image.
    pub(crate) fn root(&self) -> Utf8PathBuf {
        let bundle = Bundle::open(&self.paths.cache.join("bundle")).unwrap();
        self.paths.cache.join("rootfs").join(bundle.image(&self.image).unwrap().digest().hex())
    }

    pub(crate) async fn end(self) {
        for _ in 0..2 {
            assert_eq!(self.driver.teardown(&self.cluster).await.unwrap().left, []);
        }
    }
}

/// A network namespace that plays a network outside the machine.
pub(crate) struct Outside {
    root: Utf8PathBuf,
    process: std::process::Child,
}

impl Outside {
    pub(crate) fn new(root: &Utf8Path) -> Self {
        let mut process = std::process::Command::new("unshare")
            .args(["--net", "sh", "-c", "echo ready; exec sleep 600"])
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        std::io::Read::read(process.stdout.as_mut().unwrap(), &mut [0; 8]).unwrap();
        let this = Self { root: root.to_owned(), process };
        let pid = this.process.id().to_string();
        let here = |words: &str| {
            let status =
                std::process::Command::new("chroot").arg(root).arg("ip").args(words.split(' ')).status();
            assert!(status.unwrap().success(), "{words}");
        };
        here(&format!("link add name drv-outside type veth peer name eth0 netns {pid}"));
        here("address add 10.253.84.1/24 dev drv-outside");
        here("link set dev drv-outside up");
        this.run("ip", &["address", "add", "10.253.84.2/24", "dev", "eth0"]);
        this.run("ip", &["link", "set", "dev", "eth0", "up"]);
        this
    }

    pub(crate) fn run(&self, program: &str, words: &[&str]) -> i32 {
        let mut command = std::process::Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.process.id()));
        command.arg("chroot").arg(&self.root).arg(program).args(words);
        command.status().unwrap().code().unwrap()
    }
}

impl Drop for Outside {
    fn drop(&mut self) {
        // The kernel would remove the link some time after its namespace, and forwarding stays on for a new interface.
        let _ = std::process::Command::new("chroot")
            .arg(&self.root)
            .args(["ip", "link", "delete", "drv-outside"])
            .status();
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
