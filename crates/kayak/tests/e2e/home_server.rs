//! A node as applications see it: disks, devices, packages, files that stay, and an orderly stop.

use std::io::Read as _;
use std::net::UdpSocket;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::backup::Vault;
use crate::cluster::{Cluster, FIRST, Running, empty_directory, eventually, expect, succeed};
use crate::netns::Netns;

const APPLICATIONS: &str = include_str!("../applications/home-server.yaml");
const SERVER: &str = "192.0.2.10";

/// Gives a mount namespace its own `/dev`, a directory with shared mounts as under systemd, and a disk in it. Also builds a
/// repository with one Debian package.
const PREPARE: &str = r#"
set -e
mkdir dev mounts && mount -t tmpfs dev dev && cp -ax /dev/. dev && mount --bind dev /dev
mount -t tmpfs mounts mounts && mount --make-shared mounts
mkdir mounts/usb && mount -t tmpfs usb mounts/usb && echo first >mounts/usb/film
mkdir -p repository package/DEBIAN package/sbin
printf '#!/bin/sh\necho from a package\n' >package/sbin/mount.e2e && chmod -R 755 package
printf 'Package: e2e-helper\nVersion: 1\nArchitecture: all\nMaintainer: e2e\nDescription: e2e\n' >package/DEBIAN/control
dpkg-deb --build package repository/helper.deb >/dev/null
cd repository
{
    cat ../package/DEBIAN/control
    printf 'Filename: ./helper.deb\nSize: %s\nSHA256: %s\n' "$(stat -c %s helper.deb)" "$(sha256sum <helper.deb | cut -c1-64)"
} >Packages
echo ready
exec cat
"#;

const SETTINGS: &str = "  publish: [eth0]
storage: { enabled: false }
metrics: { server: false }
nodes:
  - name: controller-0
    devices: [/dev/stick]
    mounts: [{ host: DIRECTORY/mounts/usb, node: /media, writable: true }, { host: DIRECTORY/repository, node: /srv/debian }]
    packages: [e2e-helper]
    packageSources: ['deb [trusted=yes] copy:/srv/debian ./']
";

struct Server {
    cluster: Cluster,
    directory: PathBuf,
    lan: Netns,
    /// Dropped after the cluster.
    _mount_namespace: Running,
}

pub fn node_is_a_machine_for_applications_and_loses_no_data() {
    let server = Server::new();
    let cluster = &server.cluster;
    cluster.expect(0, &["up", "--config", cluster.config()], &["device-missing"]);
    cluster.load_web_image();
    let listed = cluster.expect(2, &["down"], &[]);
    assert!(!listed.contains("wrote into"), "kayak's own files are listed: {listed}");
    let sender = server.sender_without_service();
    let applied =
        expect(0, &mut cluster.apply_command(APPLICATIONS), &["`mounts: [{ host: /home, writable: true }]`"]);
    assert!(applied.contains("`devices: [/dev/e2e-other]`"), "{applied}");
    assert_eq!(
        applied.matches("is a path in the node").count(),
        4,
        "with /srv/e2e-database twice: {applied}"
    );
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/home", "pod/database", "--timeout=90s"]);
    cluster.kubectl(&["rollout", "status", "daemonset/driver", "--timeout=90s"]);

    let warnings = cluster.status().0["applications"]["warnings"].to_string();
    assert!(warnings.contains("`/home` of the machine") && warnings.contains("`/dev/stick`"), "{warnings}");
    assert!(!warnings.contains("e2e-database") && !warnings.contains("does not see"), "{warnings}");
    eventually("an answer for the steady sender", || query(&sender));
    server.assert_programs_exist();
    server.assert_disk_follows();
    server.assert_device_follows();
    server.assert_only_applications_back_off();
    server.assert_stop_is_orderly_and_keeps_files();
}

/// Sends a DNS query for the root.
fn query(socket: &UdpSocket) -> Result<usize, String> {
    let query = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1];
    socket.send(&query).and_then(|_| socket.recv(&mut [0; 512])).map_err(|error| error.to_string())
}

impl Server {
    fn new() -> Self {
        let (directory, netns, lan) = (empty_directory("home-server"), Netns::new(), Netns::new());
        netns.link("eth0", &lan, &[[&format!("{SERVER}/24"), "192.0.2.20/24"]]);
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "sh", "-c", PREPARE]).current_dir(&directory);
        let mut process = Running(unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        process.0.stdout.as_mut().unwrap().read_exact(&mut [0; 6]).unwrap();
        let wrapper = vec!["nsenter".into(), format!("--mount=/proc/{}/ns/mnt", process.0.id())];
        let settings = SETTINGS.replace("DIRECTORY", directory.to_str().unwrap());
        let cluster = Cluster::new("e2e-server", 48, &settings).on(&netns).with_wrapper(wrapper);
        Self { cluster, directory, lan, _mount_namespace: process }
    }

    /// Runs a script on the machine.
    fn run(&self, script: &str) -> String {
        let script = format!("cd '{}' && {script}", self.directory.display());
        succeed(&mut self.cluster.program(&["sh", "-c", &script]))
    }

    fn wait_in_pod(&self, script: &str, expected: &str) {
        self.cluster
            .wait_for(&["exec", "home", "--", "sh", "-c", script], |output| output.trim() == expected);
    }

    fn sender_without_service(&self) -> UdpSocket {
        let socket = self.lan.run(|| UdpSocket::bind("192.0.2.20:0").unwrap());
        socket.connect((SERVER, 5353)).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        query(&socket).unwrap_err();
        socket
    }

    fn assert_programs_exist(&self) {
        let script = "mount.nfs -V; /opt/cni/bin/macvlan 2>&1; mount.e2e 2>&1; true";
        eventually("the node's programs", || {
            let output = self.cluster.script(FIRST, script);
            let has_all =
                ["nfs-utils", "CNI macvlan plugin", "from a package"].iter().all(|it| output.contains(it));
            if has_all {
                Ok(())
            } else {
                Err(format!("{output} {:?}", self.cluster.agent_status(FIRST).troubles))
            }
        });
    }

    fn assert_disk_follows(&self) {
        let in_node = || self.cluster.script(FIRST, "cat /media/film 2>/dev/null || echo none");
        assert_eq!(in_node(), "first\n");
        self.run("umount mounts/usb");
        assert_eq!(in_node(), "none\n");
        self.run("mount -t tmpfs usb mounts/usb && echo second >mounts/usb/film");
        assert_eq!(in_node(), "second\n");
        self.run("mkdir mounts/usb/inner && mount -t tmpfs inner mounts/usb/inner");
        self.cluster.script(FIRST, "mount -t tmpfs node /media/inner && touch /media/inner/file");
        assert_eq!(self.run("ls mounts/usb/inner"), "", "a mount of the node has reached the machine");
    }

    /// The numbers are those of `/dev/null` and `/dev/zero`.
    fn assert_device_follows(&self) {
        for minor in ["3", "5"] {
            self.run(&format!("rm -f /dev/stick && mknod /dev/stick c 1 {minor}"));
            self.wait_in_pod("busybox stat -c %T /stick", minor);
        }
        self.wait_in_pod("cat /disk/film", "second");
    }

    fn assert_only_applications_back_off(&self) {
        let restarts = |namespace| {
            let pod = self.cluster.get(&["-n", namespace, "pod/crashing"]);
            pod["status"]["containerStatuses"][0]["restartCount"].as_u64().unwrap_or_default()
        };
        // The kubelet pauses for 10, 20 and 40 s before the second, third and fourth restart.
        eventually("a component that restarts faster", || match ["kube-system", "default"].map(restarts) {
            [own, user] if user > 0 && own >= user + 2 => Ok(()),
            counts => Err(format!("{counts:?} restarts")),
        });
        self.cluster.kube_system(&["delete", "pod/crashing", "--now", "--wait=false"]);
    }

    fn assert_stop_is_orderly_and_keeps_files(&self) {
        let cluster = &self.cluster;
        cluster.script(FIRST, "echo plugin >/opt/cni/bin/multus; rm /opt/cni/bin/macvlan");
        cluster.expect(0, &["stop"], &["waiting up to 60 s", "default/database"]);
        cluster.expect(2, &["down"], &["/opt/cni/bin/multus (", "/srv/e2e-database ("]);
        self.run("rm repository/*");
        cluster.kayak(&["resume", "--until=nodes"]);
        let kept = cluster.script(FIRST, "cat /opt/cni/bin/multus /srv/e2e-database/log");
        assert_eq!(kept, "plugin\npreStop\nTERM\nclosed\nsidecar\ndriver\n");
        self.assert_programs_exist();
    }
}

/// A database that needs two seconds to close its files, and logs each step into the node.
const SLOW_TO_STOP: &str = r"
apiVersion: apps/v1
kind: Deployment
metadata: { name: database }
spec:
  selector: { matchLabels: { app: database } }
  template:
    metadata: { labels: { app: database } }
    spec:
      containers:
        - name: database
          image: e2e.local/web:docker
          command: [sh, -c, 'trap ''sleep 2; echo closed >>/data/log; exit'' TERM; echo started >>/data/log; sleep 3600 & wait']
          lifecycle: { preStop: { exec: { command: [sh, -c, 'echo preStop >>/data/log'] } } }
          volumeMounts: [{ name: data, mountPath: /data }]
      volumes: [{ name: data, hostPath: { path: /srv/e2e-database, type: DirectoryOrCreate } }]
";

pub fn reboot_and_restore_end_pods_in_order() {
    let cluster = Cluster::new("e2e-orderly", 12, "metrics: { server: false }\n");
    cluster.up();
    cluster.load_web_image();
    cluster.apply(SLOW_TO_STOP);
    let wait_for_log = |stops: usize| {
        let expected = format!("{}started\n", "started\npreStop\nclosed\n".repeat(stops));
        eventually("the database's log", || {
            let log = cluster.script(FIRST, "cat /srv/e2e-database/log; true");
            if log == expected { Ok(()) } else { Err(log) }
        });
        cluster.kubectl(&["rollout", "status", "deployment/database", "--timeout=90s"]);
    };
    wait_for_log(0);
    cluster.kayak(&["node", "reboot", FIRST]);
    wait_for_log(1);
    let vault = Vault::new("orderly-backups");
    cluster.kayak(&["backup", &vault.directory, "--recipient", &vault.public_key]);
    cluster.expect(0, &vault.restore(&["--yes"]), &["default/database-"]);
    wait_for_log(2);
}
