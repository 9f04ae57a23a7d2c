# The Debian packages (with what they depend on) of each kind of userland. Each
# package's licence is in the image, in /usr/share/doc/*/copyright.
license: LicenseRef-Debian

packages:
  flannel: [ca-certificates, coreutils, dash, iptables, nftables]
  kubernetes: [ca-certificates, coreutils, dash, nftables]
  node: [bash, busybox, ca-certificates, coreutils, grep, iproute2, mount, nftables, sed, tar, util-linux]
