# The Debian packages (with what they depend on) of each kind of userland. Each
# package's licence is in the image, in /usr/share/doc/*/copyright.
license: LicenseRef-Debian

packages:
  flannel: [ca-certificates, coreutils, dash, iptables, nftables]
  kubernetes: [ca-certificates, coreutils, dash, nftables]
  # Without usr-is-merged, nfs-common brings usrmerge and all of Perl.
  node: [apt, bash, busybox, ca-certificates, coreutils, dpkg, grep, iproute2, mount, nfs-common, nftables, sed, tar, usr-is-merged, util-linux]
