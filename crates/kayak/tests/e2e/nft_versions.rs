//! The images' nft shares the kernel's tables with the machine's nft, which may be older or newer.

use std::path::Path;

use kayak_bundle::Bundle;
use kayak_engine::host::dirs::Dirs;

use crate::cluster::{Cluster, FIRST, empty_directory, succeed};
use crate::netns::Netns;

/// Debian 12 has nft 1.0.6, and Debian 13 has 1.1.3.
const OLD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/nft-bookworm");
const NEW: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/nft-trixie");

/// The first set is like those of fail2ban.
const SETS: &str = "table inet bans {
    set addresses { type ipv4_addr; elements = { 203.0.113.7 }; }
    set ranges { type ipv6_addr; flags interval; comment \"kept\"; }
    set pairs { type ipv4_addr . inet_service; }
    map verdicts { type ifname : verdict; }
    map marks { typeof ip saddr : meta mark; }
    map queues { typeof tcp dport : queue; }
}";

fn nft(netns: &Netns, root: impl AsRef<Path>, command: &str) -> std::process::Command {
    assert!(root.as_ref().exists(), "`make e2e` creates {}", root.as_ref().display());
    let mut nft = netns.command("chroot");
    nft.arg(root.as_ref()).args(["/usr/sbin/nft", command]);
    nft
}

pub fn images_read_the_sets_of_a_newer_nft_and_write_sets_for_an_older_one() {
    let bundle = Bundle::open(&Dirs::from_env().cache.join("bundle")).unwrap();
    for name in ["node", "kubernetes", "flannel"] {
        let image = bundle.images().iter().find(|image| image.reference().contains(&format!("/{name}:")));
        let (root, machine) = (empty_directory("nft-image"), Netns::new());
        let mut unpack = std::process::Command::new("tar");
        unpack.args(["--extract", "--exclude=usr/local/bin", "--exclude=opt", "--file"]);
        succeed(unpack.arg(bundle.layer_path(image.unwrap())).current_dir(&root));

        succeed(&mut nft(&machine, NEW, SETS));
        assert!(!nft(&machine, OLD, "list ruleset").output().unwrap().status.success(), "1.0.6 crashes");
        succeed(&mut nft(
            &machine,
            &root,
            "table ip own { set s { type ipv4_addr; }; map m { type mark : verdict; }; }",
        ));
        let listed = succeed(&mut nft(&machine, &root, "list ruleset"));
        for kept in ["203.0.113.7", "comment \"kept\"", "typeof ip saddr : meta mark", "table ip own"] {
            assert!(listed.contains(kept), "{name}: {listed}");
        }
        succeed(&mut nft(&machine, NEW, "delete table inet bans"));
        assert!(succeed(&mut nft(&machine, OLD, "list ruleset")).contains("table ip own"), "{name}");
        std::fs::remove_dir_all(root).unwrap();
    }
}

/// With `network.mode: host` these tables are the machine's.
pub fn older_and_newer_nft_read_the_tables_of_a_node(cluster: &Cluster) {
    let node = cluster.node_netns(FIRST);
    for root in [OLD, NEW] {
        let listed = succeed(&mut nft(&node, root, "list ruleset"));
        assert!(listed.contains("table ip kube-proxy") && listed.contains("flannel"), "{root}: {listed}");
    }
}
