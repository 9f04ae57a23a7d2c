//! The main job on a stock Debian 13 with systemd, cgroup v2, AppArmor, Docker, ufw and a local name server: `scripts/build-vm`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use kayak_engine::host::dirs::Dirs;

use super::{Model, ROUTER, Vm};
use crate::cluster::{Cluster, KAYAK, empty_directory};
use crate::measure::record;
use crate::pivot::assert_nothing_restarted;
use crate::registry::Process;
use crate::{image, inventory, registries};

/// Processors with AVX are slower to emulate. Without `tsc=reliable` the kernel reads an emulated device for each look at the clock.
const DEBIAN: Model = Model {
    name: "vm",
    qemu: &["qemu-system-x86_64", "-cpu", "Westmere"],
    kernel_arguments: "console=ttyS0 tsc=reliable",
};

const CONFIG: &str = "name: home\nnetwork:\n  publish: [eth0]\n";
const REGISTRY: &str = "registries: [{ name: 'registry.lan:5000', endpoint: 'http://registry.lan:5000' }]\n";

/// Adds a line to its page at each start, and to a file on the NAS at each start and each orderly stop.
const NOTES: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: notes }
spec:
  selector: { matchLabels: { app: notes } }
  template:
    metadata: { labels: { app: notes } }
    spec:
      containers:
      - name: notes
        image: registry.lan:5000/web:1
        command: [sh, -c, "trap exit TERM; echo started | busybox tee -a /nas/log >>/data/index.html; busybox sync; httpd -f -p 8080 -h /data & wait"]
        lifecycle: { preStop: { exec: { command: [sh, -c, "echo stopped >>/nas/log"] } } }
        volumeMounts: [{ name: data, mountPath: /data }, { name: nas, mountPath: /nas }]
      volumes: [{ name: nas, nfs: { server: 198.51.100.2, path: /srv/nas } }]
  volumeClaimTemplates:
  - metadata: { name: data }
    spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
---
apiVersion: v1
kind: Service
metadata: { name: notes }
spec:
  type: LoadBalancer
  selector: { app: notes }
  ports: [{ port: 81, targetPort: 8080 }]
"#;

pub fn stock_machine_serves_its_page_after_a_power_cut() {
    // Unpacks the images into the cache. Emulated, that takes seven minutes.
    let unpacking = Cluster::new("e2e-vm", 4, "");
    unpacking.kayak(&["up", "--config", unpacking.config(), "--until", "nodes"]);
    drop(unpacking);
    let [bundle, store, roots] = ["bundle", "store", "rootfs"].map(|name| Dirs::from_env().cache.join(name));
    let mut vm = Vm::new(
        &DEBIAN,
        &[
            (Path::new(KAYAK), "usr/local/bin/kayak"),
            (bundle.as_ref(), "root/.cache/kayak/bundle"),
            (store.as_ref(), "root/.cache/kayak/store"),
            (roots.as_ref(), "root/.cache/kayak/rootfs"),
            (&image::docker_archive("example/web:1"), "root/web.tar"),
            (Path::new(inventory::SCRIPT), "root/inventory.sh"),
        ],
    );
    let _registry = start_registry(&vm);
    vm.boot();
    vm.sh("systemctl is-system-running --wait || { systemctl --failed; false; }");
    vm.sh("ufw allow 22/tcp; ufw --force enable");
    assert_is_stock(&vm);
    let before = resources(&vm);

    vm.sh(&format!("cat >cluster.yaml <<'END'\n{CONFIG}END"));
    vm.step("kayak up -c cluster.yaml");
    vm.serve_example_page();
    let after_up = vm.pods_and_agent_log();

    vm.sh(&format!("cat >>cluster.yaml <<'END'\n{REGISTRY}END"));
    vm.step("kayak up --config cluster.yaml");
    vm.sh(&format!("kayak kubectl apply -f - <<'END'\n{NOTES}END"));
    vm.wait_for_page(81, "\r\nstarted\n");
    let address = vm.sh("kayak kubectl exec notes-0 -- nslookup -type=a registry.lan.");
    assert!(address.contains(ROUTER), "{address}");

    vm.step("kayak enable");
    vm.cut_power();
    let start = Instant::now();
    vm.boot();
    vm.wait_for_page(80, "hello from a web server\n");
    vm.wait_for_page(81, "\r\nstarted\nstarted\n");
    record(&format!("both pages answer {} s after the power returned", start.elapsed().as_secs()));
    vm.sh("systemctl is-system-running --wait || { systemctl --failed; false; }");
    vm.wait_for("kayak status");

    vm.step("kayak down --yes");
    assert_eq!(vm.sh("cat /srv/nas/log"), "started\nstarted\nstopped\n");
    let after = resources(&vm);
    let changed: Vec<_> = before.symmetric_difference(&after).collect();
    assert!(changed.is_empty(), "{changed:#?}");
    // Last, so that one run shows the other faults too.
    assert_nothing_restarted(&after_up.0, &after_up.1);
}

fn start_registry(vm: &Vm) -> Process {
    let directory = empty_directory("vm-registry");
    registries::push(&directory, &["web"]);
    let config = format!(
        "{{ version: 0.1, log: {{ accesslog: {{ disabled: true }} }}, \
         storage: {{ filesystem: {{ rootdirectory: storage }} }}, http: {{ addr: '{ROUTER}:5000', secret: test }} }}"
    );
    vm.lan.run(|| Process::start(&directory, &config).0)
}

fn assert_is_stock(vm: &Vm) {
    let facts = vm.sh(
        "uname -r; stat -fc %T /sys/fs/cgroup; aa-enabled; systemctl is-active docker dnsmasq; iptables -S FORWARD; \
         nft list set inet f2b-table addr-set-sshd",
    );
    for fact in [
        "cgroup2fs\nYes\nactive\nactive\n-P FORWARD DROP",
        "DOCKER-USER",
        "ufw-before-forward",
        "203.0.113.7",
    ] {
        assert!(facts.contains(fact), "{fact}: {facts}");
    }
    record(&format!("the emulated machine's kernel: {}", facts.lines().next().unwrap()));
}

/// Returns what kayak could leave. A boot changes the rest: process ids, namespaces, random addresses and keys, files in `/run`.
fn resources(vm: &Vm) -> BTreeSet<String> {
    const COMPARED: [&str; 8] = [
        "nft:",
        "ip rule:",
        "ip -4 route",
        "files: /etc/",
        "settings: net.ipv4.ip_forward",
        "settings: kernel.panic",
        "settings: vm.overcommit",
        "settings: fs.inotify.max_user_instances",
    ];
    let lines = inventory::parse(&vm.sh("sh inventory.sh /usr")).into_iter();
    // Docker has a containerd too.
    let is_process = |line: &str| line.starts_with("processes:") && !line.ends_with(" containerd");
    lines
        .filter(|line| {
            line.contains("kayak") || is_process(line) || COMPARED.iter().any(|start| line.starts_with(start))
        })
        .collect()
}
