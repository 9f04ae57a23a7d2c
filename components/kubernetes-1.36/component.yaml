module: k8s.io/kubernetes
license: Apache-2.0
packages: [".", tool]
# What upstream's build sets. The programs tell it to each other as their
# version, and the skew between them is judged by it.
ldflags:
  - -X k8s.io/client-go/pkg/version.gitVersion={version}
  - -X k8s.io/client-go/pkg/version.gitMajor={major}
  - -X k8s.io/client-go/pkg/version.gitMinor={minor}
  - -X k8s.io/client-go/pkg/version.gitTreeState=clean
  - -X k8s.io/component-base/version.gitVersion={version}
  - -X k8s.io/component-base/version.gitMajor={major}
  - -X k8s.io/component-base/version.gitMinor={minor}
  - -X k8s.io/component-base/version.gitTreeState=clean

images:
  - name: kubernetes
    userland: kubernetes
    files:
      /usr/local/bin/hyperkube: hyperkube
      /usr/local/bin/kube-proxy: kube-proxy
    links:
      /usr/bin/sh: dash
      /usr/local/bin/kube-apiserver: hyperkube
      /usr/local/bin/kube-controller-manager: hyperkube
      /usr/local/bin/kube-scheduler: hyperkube
    entrypoint: [/usr/local/bin/hyperkube]

  # The root file system of a node container; the driver adds kayak itself.
  - name: node
    userland: node
    files:
      /opt/cni/bin/bandwidth: cni-plugins/bandwidth
      /opt/cni/bin/bridge: cni-plugins/bridge
      /opt/cni/bin/dhcp: cni-plugins/dhcp
      /opt/cni/bin/dummy: cni-plugins/dummy
      /opt/cni/bin/firewall: cni-plugins/firewall
      /opt/cni/bin/host-device: cni-plugins/host-device
      /opt/cni/bin/host-local: cni-plugins/host-local
      /opt/cni/bin/ipvlan: cni-plugins/ipvlan
      /opt/cni/bin/loopback: cni-plugins/loopback
      /opt/cni/bin/macvlan: cni-plugins/macvlan
      /opt/cni/bin/portmap: cni-plugins/portmap
      /opt/cni/bin/ptp: cni-plugins/ptp
      /opt/cni/bin/sbr: cni-plugins/sbr
      /opt/cni/bin/static: cni-plugins/static
      /opt/cni/bin/tap: cni-plugins/tap
      /opt/cni/bin/tuning: cni-plugins/tuning
      /opt/cni/bin/vlan: cni-plugins/vlan
      /opt/cni/bin/vrf: cni-plugins/vrf
      /usr/local/bin/containerd: containerd/containerd
      /usr/local/bin/containerd-shim-runc-v2: containerd/containerd-shim-runc-v2
      /usr/local/bin/ctr: containerd/ctr
      /usr/local/bin/kubectl: kubectl
      /usr/local/bin/kubelet: kubelet
      /usr/local/bin/runc: runc/runc
    # What people look for in `kayak node shell`.
    links:
      /usr/bin/awk: busybox
      /usr/bin/find: busybox
      /usr/bin/free: busybox
      /usr/bin/hostname: busybox
      /usr/bin/kill: busybox
      /usr/bin/killall: busybox
      /usr/bin/less: busybox
      /usr/bin/nslookup: busybox
      /usr/bin/ping: busybox
      /usr/bin/ps: busybox
      /usr/bin/sh: bash
      /usr/bin/top: busybox
      /usr/bin/vi: busybox
      /usr/bin/wget: busybox
      /usr/bin/xargs: busybox
    entrypoint: [/usr/bin/kayak]
