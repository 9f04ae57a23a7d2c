use super::fault::{Fault, Injection, Template};
use crate::base::names::{
    COREDNS, ETCD, FLANNEL, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_PROXY, KUBE_SCHEDULER, KUBELET,
};

const RESTARTED: &str = "the kubelet restarts it";
const CONTROL_PLANE: &str =
    "kayak kubectl -n kube-system get pods --watch -l app.kubernetes.io/name=kube-apiserver";
const REPLACED: &str = "a checkpoint serves until `rollout undo`";
const BAD_ROLLOUT: &str = "A rollout of pods that cannot start keeps the old API servers. This drill deletes those \
    too. Each controller has a checkpoint, a copy of its last healthy API server, and starts it when no API server is \
    ready. The checkpoint depends on no object of the API, so no edit can break it. It stops when the cluster's own API \
    server serves again.";

/// All faults: single processes first, the whole cluster last.
pub const FAULTS: &[Fault] = &[
    Fault {
        name: KUBE_APISERVER,
        injection: Injection::KillComponent(KUBE_APISERVER, "kube-apiserver"),
        breaks: "an API server is killed",
        repaired_by: RESTARTED,
        why: "All clients reach the API through a node's agent, a load balancer. It connects them to an API server \
              that is ready, on another controller if need be. If none is ready, the agent holds the connections.",
        look: &[CONTROL_PLANE, "kayak status --watch"],
    },
    Fault {
        name: KUBE_CONTROLLER_MANAGER,
        injection: Injection::KillComponent(KUBE_CONTROLLER_MANAGER, "kube-controller-manager"),
        breaks: "the leading controller manager is killed",
        repaired_by: "another one becomes leader",
        why: "The leader holds a lease. A killed leader cannot release it, and it would expire after 15 s. The node's \
              agent releases it at once.",
        look: &["kayak kubectl -n kube-system get lease kube-controller-manager --watch"],
    },
    Fault {
        name: KUBE_SCHEDULER,
        injection: Injection::KillComponent(KUBE_SCHEDULER, "kube-scheduler"),
        breaks: "the leading scheduler is killed",
        repaired_by: "another one becomes leader",
        why: "Running pods are not affected. New pods wait for the next leader. The node's agent releases the lease of \
              the killed scheduler at once.",
        look: &["kayak kubectl -n kube-system get lease kube-scheduler --watch"],
    },
    Fault {
        name: ETCD,
        injection: Injection::KillComponent(ETCD, "etcd"),
        breaks: "etcd's leader is killed",
        repaired_by: RESTARTED,
        why: "Each acknowledged write is on the disks of a majority of the members, so it survives the loss of one \
              member. The others elect a new leader; writes wait until then. The restarted member catches up from the \
              leader's log.",
        look: &["kayak status --watch", "kayak node logs NODE agent --follow"],
    },
    Fault {
        name: KUBE_PROXY,
        injection: Injection::KillComponent(KUBE_PROXY, "kube-proxy"),
        breaks: "a node's kube-proxy is killed",
        repaired_by: RESTARTED,
        why: "Services are rules in the kernel, which stay. The node only misses changes until kube-proxy is back.",
        look: &["kayak node shell NODE -- nft list tables"],
    },
    Fault {
        name: FLANNEL,
        injection: Injection::KillComponent(FLANNEL, "flanneld"),
        breaks: "a node's flannel is killed",
        repaired_by: RESTARTED,
        why: "Packets reach pods on other nodes by routes in the kernel, which stay. The node only misses new nodes \
              until flannel is back.",
        look: &["kayak node shell NODE -- ip route"],
    },
    Fault {
        name: COREDNS,
        injection: Injection::KillComponent(COREDNS, "/coredns"),
        breaks: "a DNS server is killed",
        repaired_by: RESTARTED,
        why: "The other DNS servers answer. If there is only one, pods retry for some seconds.",
        look: &["kayak kubectl -n kube-system get pods --watch -l app.kubernetes.io/name=coredns"],
    },
    Fault {
        name: "containerd",
        injection: Injection::KillUnit("/usr/local/bin/containerd --config"),
        breaks: "a node's containerd is killed",
        repaired_by: "the agent restarts it",
        why: "Each container belongs to a small process, its shim, and not to containerd. So containers keep running, \
              and the new containerd finds them.",
        look: &["kayak node ps NODE", "kayak node logs NODE containerd --follow"],
    },
    Fault {
        name: KUBELET,
        injection: Injection::KillUnit("/usr/local/bin/kubelet"),
        breaks: "a node's kubelet is killed",
        repaired_by: "the agent restarts it",
        why: "Pods run without the kubelet. The new one reads the running pods from containerd and the desired ones \
              from the API.",
        look: &["kayak node logs NODE kubelet --follow"],
    },
    Fault {
        name: "agent",
        injection: Injection::KillUnit("/usr/bin/kayak agent"),
        breaks: "a node's agent is killed",
        repaired_by: "the node's first process restarts it",
        why: "containerd, kubelet and pods keep running, and the new agent takes them over. Connections to the API \
              through this node end; clients connect again.",
        look: &["kayak node logs NODE agent --follow"],
    },
    Fault {
        name: "node",
        injection: Injection::Power,
        breaks: "a node loses power",
        repaired_by: "starting it, as at boot (`kayak resume`)",
        why: "A node starts from its own disk. If it is one of three controllers, the other two have a majority and \
              serve meanwhile. If it is the only one, it restores the API by itself.",
        look: &["kayak status --watch", "kayak kubectl get nodes --watch"],
    },
    Fault {
        name: "member-loss",
        injection: Injection::Member,
        breaks: "a controller loses power and etcd's data",
        repaired_by: "starting it: etcd joins as a new member",
        why: "An etcd member without its data must not vote as if it still had them. So the cluster removes the old \
              member and adds a new one, which votes once it has all data.",
        look: &["kayak status --watch", "kayak node logs NODE agent --follow"],
    },
    Fault {
        name: "bad-flag",
        injection: Injection::Rollout(Template::Flag("--no-such-flag")),
        breaks: "API servers get an unknown flag",
        repaired_by: REPLACED,
        why: BAD_ROLLOUT,
        look: &[CONTROL_PLANE, "kayak status --watch"],
    },
    Fault {
        name: "bad-image",
        injection: Injection::Rollout(Template::Image("kayak.local/nothing:v1")),
        breaks: "API servers get a missing image",
        repaired_by: REPLACED,
        why: BAD_ROLLOUT,
        look: &[CONTROL_PLANE, "kayak status --watch"],
    },
    Fault {
        name: "bad-etcd-ca",
        injection: Injection::Rollout(Template::Flag(
            "--etcd-cafile=/etc/kubernetes/secrets/kube-apiserver/front-proxy-ca.crt",
        )),
        breaks: "API servers get a wrong CA for etcd",
        repaired_by: REPLACED,
        why: BAD_ROLLOUT,
        look: &[CONTROL_PLANE, "kayak status --watch"],
    },
    Fault {
        name: "cold-start",
        injection: Injection::PowerOfAll,
        breaks: "all nodes lose power at once",
        repaired_by: "starting them, as at boot (`kayak resume`)",
        why: "etcd and a checkpoint of the API server start from the disk. From this API the kubelets learn which pods \
              ran, and start them. Then the cluster's own API server replaces the checkpoint.",
        look: &["kayak status --watch", "kayak node ps NODE"],
    },
];
