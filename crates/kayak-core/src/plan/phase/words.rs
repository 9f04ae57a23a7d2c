//! Texts for users: the progress, `--step`, and `kayak phases`.

use super::PhaseId;

impl PhaseId {
    /// One line of the progress.
    pub fn title(self) -> &'static str {
        match self {
            Self::Assets => "issue certificates and render",
            Self::Images => "load new images into running nodes",
            Self::Nodes => "start the nodes that hold the cluster's state",
            Self::Temporary => "start the temporary control plane",
            Self::Inject => "inject the self-hosted control plane",
            Self::Rollout => "change the running control plane",
            Self::Join => "start the other nodes",
            Self::SelfHosted => "wait for the self-hosted control plane",
            Self::HandOver => "hand over to its controller manager and scheduler",
            Self::Roles => "label and taint the new nodes",
            Self::Pivot => "pivot",
            Self::Restart => "change a node",
            Self::PassOn => "pass the settings on to machines that joined",
            Self::Verify => "verify network and DNS",
            Self::Volumes => "give restored claims their volumes",
            Self::Remove => "remove what is no longer in the configuration",
        }
    }

    /// Why the phase exists, for readers who want to understand Kubernetes.
    pub fn why(self) -> &'static str {
        match self {
            Self::Assets => {
                "A cluster consists of files: certificates, manifests and the nodes' settings. kayak renders all of \
                 them from the configuration."
            }
            Self::Images => {
                "Nodes have no registry. They get the images of a newer kayak before anything refers to them."
            }
            Self::Nodes => {
                "Each node is a container that runs kayak's agent, containerd and the kubelet. The kubelet finds \
                 etcd's manifest on the disk and starts it."
            }
            Self::Temporary => {
                "Kubernetes runs pods, but what runs Kubernetes? At first the kubelet starts API server, controller \
                 manager and scheduler as static pods, from files."
            }
            Self::Inject => {
                "The temporary API server gets the same three components as a DaemonSet and Deployments, together \
                 with network and DNS."
            }
            Self::Rollout => {
                "etcd changes one member at a time, and API servers before all that use them. So clients are always \
                 answered, and a bad setting stops at the first part."
            }
            Self::Join => {
                "The API answers now, so other nodes can register. A new controller's etcd joins as a learner, and \
                 votes once it has all data."
            }
            Self::SelfHosted => {
                "The temporary control plane starts its successor. Both run side by side, each instance on a loopback \
                 address of its own."
            }
            Self::HandOver => {
                "Controller manager and scheduler each have one leader. The new ones take the lead while the new API \
                 server, the slowest of the three, still starts."
            }
            Self::Pivot => {
                "The self-hosted control plane answers, so kayak removes the temporary one. From now on the cluster \
                 runs itself."
            }
            Self::Roles => {
                "A kubelet registers its node, but may not choose the node's role. kayak sets it: a node with the \
                 controllers' label gets an API server."
            }
            Self::Restart => {
                "Some settings take effect when containerd, the kubelet or the node starts. kayak changes one node at \
                 a time, so that etcd keeps its majority and clients an API server."
            }
            Self::PassOn => {
                "Agents of other machines follow the settings in a ConfigMap. They get only settings that work here."
            }
            Self::Verify => "A cluster is usable when its nodes are Ready and pods find Services by name.",
            Self::Volumes => {
                "After a restore, a claim may name a node or a directory that does not exist any more."
            }
            Self::Remove => {
                "kayak deletes only what it created, what is no longer in the configuration, and what you named."
            }
        }
    }

    /// The commands that do the same by hand.
    pub fn by_hand(self) -> &'static [&'static str] {
        match self {
            Self::Assets => &["kayak render -o DIR"],
            Self::Images => &["ctr --namespace=k8s.io images import FILE"],
            Self::Nodes => &[
                "runc run NODE",
                "cp nodes/NODE/etc/kubernetes/manifests/etcd.yaml /etc/kubernetes/manifests/",
            ],
            Self::Temporary => {
                &["cp bootstrap-manifests/*.yaml /etc/kubernetes/manifests/", "kubectl get --raw /readyz"]
            }
            Self::Inject => &[
                "kubectl --kubeconfig auth/super-admin.kubeconfig apply --server-side --field-manager=kayak -f manifests/",
            ],
            Self::Rollout => &[
                "cp nodes/NODE/etc/kubernetes/manifests/etcd.yaml /etc/kubernetes/manifests/",
                "kubectl apply --server-side --field-manager=kayak -f manifests/20-kube-apiserver.yaml",
                "kubectl -n kube-system rollout status daemonset/kube-apiserver",
            ],
            Self::SelfHosted => &[
                "kubectl -n kube-system rollout status deployment/kube-controller-manager",
                "kubectl -n kube-system rollout status deployment/kube-scheduler",
            ],
            Self::HandOver => &[
                "rm /etc/kubernetes/manifests/temporary-kube-{controller-manager,scheduler}.yaml",
                "kubectl -n kube-system rollout status daemonset/kube-apiserver",
            ],
            Self::Join => &[
                "runc run NODE",
                "etcdctl member add NODE --learner --peer-urls=https://NODE:2380",
                "etcdctl member promote ID",
            ],
            Self::Roles => &["kubectl label node NODE node-role.kubernetes.io/control-plane="],
            Self::Pivot => &["rm /etc/kubernetes/manifests/temporary-*.yaml"],
            Self::Restart => {
                &["kubectl drain NODE", "runc kill NODE", "runc run NODE", "kubectl uncordon NODE"]
            }
            Self::PassOn => &["kubectl apply --server-side --field-manager=kayak -f manifests/02-facts.yaml"],
            Self::Verify => &[
                "kubectl wait --for=condition=Ready node --all",
                "kubectl -n kube-system rollout status deployment/coredns",
            ],
            Self::Volumes => &["kubectl replace --force -f VOLUME.yaml", "mkdir /var/volumes/VOLUME"],
            Self::Remove => &[
                "kubectl drain NODE --ignore-daemonsets",
                "etcdctl member remove ID",
                "runc delete NODE",
                "kubectl delete KIND/NAME",
            ],
        }
    }
}
