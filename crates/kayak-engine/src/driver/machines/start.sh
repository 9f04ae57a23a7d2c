# Starts kayak on a machine, as root. The lines before this one set $digest, $size, $architecture and $cluster.
# Lines that begin with "kayak:" ask the other end for what comes next.
set -eu
export PATH="$PATH:/usr/sbin:/sbin" KAYAK_STATE_DIR=/var/lib/kayak KAYAK_CACHE_DIR=/var/lib/kayak/.cache
program=$KAYAK_CACHE_DIR/bin/$digest
if [ ! -x "$program" ]; then
    if [ "$(uname -m)" != "$architecture" ]; then
        echo "the machine has the architecture $(uname -m), and this kayak is for $architecture" >&2
        exit 1
    fi
    (umask 077 && mkdir -p "$KAYAK_CACHE_DIR/bin")
    # Versions that still run do not need their files.
    find "$KAYAK_CACHE_DIR/bin" -type f -mmin +60 -exec rm -f {} +
    trap 'rm -f "$program.$$"' EXIT
    echo "kayak: program"
    head -c "$size" > "$program.$$"
    echo "$digest  $program.$$" | sha256sum -c - > /dev/null
    chmod 755 "$program.$$"
    mv "$program.$$" "$program"
fi
umask 022
cd /
echo "kayak: ready"
exec "$program" --cluster "$cluster" machine serve
