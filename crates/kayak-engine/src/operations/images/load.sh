# Loads the images on its standard input into a running node, and prints their names. Its arguments are an ID for this load, a
# prefix for second names, the file that wakes the agent, and options for `ctr images import`.
set -euo pipefail
ctr() { command ctr --namespace k8s.io images "$@"; }
id=$1 prefix=$2 signal=$3
shift 3

# "pinned" protects images from the kubelet's garbage collection.
ctr import --snapshotter overlayfs --label io.cri-containerd.pinned=pinned --label "kayak/load=$id" "$@" - >&2
# `ctr import` prints names for a progress display, which changes some.
names=$(ctr list --quiet "labels.\"kayak/load\"==$id" | grep -vxF "<none>") || {
    echo "no image has a name: give it one with --name" >&2
    exit 1
}
for name in $names; do
    ctr tag --local --force --skip-reference-check "$name" "$prefix$name" >&2
done
mkdir -p "${signal%/*}"
: > "$signal"
# containerd does not sync what it unpacks: after a power cut, the files could be empty.
sync --file-system /var/lib/containerd
printf '%s\n' "$names"
