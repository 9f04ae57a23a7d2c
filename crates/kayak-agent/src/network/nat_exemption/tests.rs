use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::config::{ControllerLabel, NetworkProvider};
use kayak_core::node::{Controller, EtcdClient, Frontend, PodNetworkConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::*;
use crate::network::nftables::run as nft;
use crate::testing::{ip, node_config, runs_in_network_namespace};

const NODE: &str = "10.0.0.2";
const OTHER: &str = "10.0.0.3";

/// A controller with both families.
fn controller() -> NodeConfig {
    let at = |text: &str| text.parse::<SocketAddr>().unwrap();
    let frontend = Frontend {
        component: KUBE_APISERVER.into(),
        own: vec![at("10.0.0.2:6443"), at("[fd00::2]:6443")],
        shared: vec![at("127.0.0.1:7443"), at("10.244.255.255:6443")],
        peers: BTreeMap::new(),
        port: 6443,
        ready_path: "/readyz".into(),
        server_name: "kubernetes".into(),
        ca_file: "/nonexistent".into(),
    };
    let etcd = EtcdClient {
        address: at("127.0.0.1:2379"),
        ca_file: String::new(),
        certificate_file: String::new(),
        key_file: String::new(),
    };
    let pod_cidrs = ["10.244.0.0/16", "fd00:244::/56"].map(|net| net.parse::<IpNet>().unwrap()).into();
    NodeConfig {
        second_address: Some("fd00::2".parse().unwrap()),
        frontends: vec![frontend],
        pod_network: Some(PodNetworkConfig {
            provider: NetworkProvider::Flannel,
            pod_cidrs,
            overhead: 70,
            policies: true,
            kubeconfig: String::new(),
        }),
        controller: Some(Controller {
            etcd,
            vip: None,
            label: ControllerLabel::default(),
            signer: None,
            images: None,
            reserve: None,
        }),
        ..node_config()
    }
}

fn controllers() -> watch::Sender<Peers> {
    watch::channel([(SocketAddr::new(OTHER.parse().unwrap(), 6443), "cp-2".to_owned())].into()).0
}

#[test]
fn node_and_other_controllers_are_exempt() {
    const RULES: &str = "\
table inet kayak_nat_exemption
delete table inet kayak_nat_exemption
table inet kayak_nat_exemption {
  chain exempt {
    ip daddr { 10.0.0.2, 10.0.0.3, 127.0.0.1 } tcp dport 2379 dnat to :2379
    ip daddr { 10.0.0.2, 10.0.0.3 } tcp dport 2380 dnat to :2380
    ip daddr { 10.0.0.2, 10.0.0.3, 10.244.255.255, 127.64.0.0/10 } tcp dport 6443 dnat to :6443
    ip6 daddr { fd00::2 } tcp dport 6443 dnat to :6443
    ip daddr { 127.0.0.1 } tcp dport 7443 dnat to :7443
    ip daddr { 127.0.0.1 } tcp dport 10249 dnat to :10249
    ip daddr { 10.0.0.2 } tcp dport 10250 dnat to :10250
    ip6 daddr { fd00::2 } tcp dport 10250 dnat to :10250
    ip daddr { 127.0.0.1 } tcp dport 10254 dnat to :10254
    ip daddr { 127.0.0.1 } tcp dport 10256 dnat to :10256
    ip daddr { 10.0.0.2 } udp dport 8472 dnat to :8472
    ip6 daddr { fd00::2 } udp dport 8472 dnat to :8472
  }
  chain prerouting {
    type nat hook prerouting priority -150; policy accept;
    ip saddr { 10.244.0.0/16 } ip daddr { 10.0.0.2, 10.0.0.3 } tcp dport 6443 dnat ip to 10.244.255.255
    jump exempt
  }
  chain output {
    type nat hook output priority -150; policy accept;
    jump exempt
  }
}
";
    assert_eq!(rules::render(&controller(), &controllers().borrow()), RULES);
}

/// Starts a server that sends a word to each client.
async fn serve(address: &str, word: &'static str) {
    let listener = TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let _gone = client.write_all(word.as_bytes()).await.is_err();
        }
    });
}

async fn who_answers(address: &str) -> String {
    let mut answer = String::new();
    let mut client = TcpStream::connect(address).await.unwrap();
    client.read_to_string(&mut answer).await.unwrap();
    answer
}

/// Rules like those of kube-proxy for `externalIPs`, and of the CNI plugin for `hostPort`.
const RULES_OF_OBJECTS: &str = "\
table ip kube-proxy {
  chain nat-output {
    type nat hook output priority -100; policy accept;
    ip daddr { 10.0.0.2, 10.0.0.3 } tcp dport 6443 dnat to 127.0.0.1:9999
    ip daddr 10.0.0.9 tcp dport 6443 dnat to 127.0.0.1:9999
  }
}
table ip cni_hostport {
  chain output {
    type nat hook output priority -100; policy accept;
    fib daddr type local tcp dport { 2379, 7443 } dnat to 127.0.0.1:9999
  }
}
table ip6 kube-proxy {
  chain nat-output {
    type nat hook output priority -100; policy accept;
    tcp dport 6443 dnat to [::1]:9999
  }
}
";

#[tokio::test]
async fn rules_of_services_and_pods_do_not_redirect_the_nodes_connections() {
    const TEST: &str =
        "network::nat_exemption::tests::rules_of_services_and_pods_do_not_redirect_the_nodes_connections";
    if !runs_in_network_namespace(TEST) {
        return;
    }
    ip("link set dev lo up");
    // The test is about this node's outgoing connections, so the other controller may be on this node, too.
    for address in [NODE, OTHER, "10.0.0.9"] {
        ip(&format!("address add {address} dev lo"));
    }
    // Otherwise it is tentative for a moment, even on the loopback.
    ip("address add fd00::2 dev lo nodad");
    let own = ["10.0.0.2:6443", "10.0.0.3:6443", "[fd00::2]:6443", "127.0.0.1:7443", "127.0.0.1:2379"];
    for address in own {
        serve(address, "component").await;
    }
    serve("127.0.0.1:9999", "pod").await;
    serve("[::1]:9999", "pod").await;
    nft(&["--file", "-"], RULES_OF_OBJECTS).await.unwrap();
    for address in own {
        assert_eq!(who_answers(address).await, "pod", "{address} is not redirected without the exemption");
    }

    let (status_store, controllers) = (StatusStore::new(), controllers());
    let keeping = tokio::spawn(run(controller(), controllers.subscribe(), status_store.clone()));
    let exempt = async || {
        for address in own {
            while who_answers(address).await != "component" {
                tokio::task::yield_now().await;
            }
        }
    };
    timeout(Duration::from_secs(10), exempt()).await.expect("there is no exemption");
    assert_eq!(who_answers("10.0.0.9:6443").await, "pod", "a Service with another address must work");
    nft(&["delete", "table", "inet", NAT_EXEMPTION_TABLE], "").await.unwrap();
    timeout(Duration::from_secs(10), exempt()).await.expect("a deleted exemption does not come back");
    assert!(status_store.status().troubles.is_empty(), "{:?}", status_store.status().troubles);

    controllers.send_replace(Peers::new());
    let not_any_more = async {
        while who_answers("10.0.0.3:6443").await != "pod" {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(10), not_any_more).await.expect("a former controller is still exempt");
    keeping.abort();
}
