# Process 1 of the container that stands for a machine of Docker or Podman. Its argument is the cluster's name. bash also
# reaps the processes of nodes.
set -eu
export KAYAK_STATE_DIR=/var/lib/kayak KAYAK_CACHE_DIR=/var/lib/kayak/.cache
cluster=$1

# Engines mount these read-only. A bind remount changes only this container's mounts.
while read -r _ point _ options _; do
    [[ ($point == /sys || $point == /sys/fs/cgroup*) && $options == ro* ]] && mount -o remount,bind,rw "$point"
done < <(cat /proc/self/mounts)
[ -e /dev/kmsg ] || mknod /dev/kmsg c 1 11
# In cgroup v2, a cgroup with processes cannot enable controllers for its children.
if [ -e /sys/fs/cgroup/cgroup.type ]; then
    mkdir -p /sys/fs/cgroup/init
    echo $$ > /sys/fs/cgroup/init/cgroup.procs
    for controller in $(< /sys/fs/cgroup/cgroup.controllers); do
        echo "+$controller" > /sys/fs/cgroup/cgroup.subtree_control
    done
fi

# The program exists once a node was created. If it fails, the container must stay, so that `kayak up` can repair it.
nodes() {
    local program=$KAYAK_STATE_DIR/$cluster/bin/kayak
    [ ! -x "$program" ] || "$program" --cluster "$cluster" machine "$1" || echo "failed to $1 the nodes" >&2
}
trap 'nodes stop; exit' TERM
nodes resume
touch /run/started
sleep infinity &
wait
