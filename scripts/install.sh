#!/bin/sh
# Downloads kayak, verifies its checksum, and installs it. KAYAK_INSTALL_DIR and KAYAK_RELEASE_URL change the two defaults.
set -eu
directory=${KAYAK_INSTALL_DIR:-/usr/local/bin}
url=${KAYAK_RELEASE_URL:-@RELEASE_URL@}

fail() {
    echo "error: $1" >&2
    exit 1
}

# A function, so that a partly downloaded script does nothing.
main() {
    case $(uname -sm) in
    "Linux x86_64") file=kayak-linux-amd64 ;;
    "Linux aarch64") file=kayak-linux-arm64 ;;
    *) fail "kayak runs on Linux with amd64 or arm64, not on $(uname -sm)" ;;
    esac

    work=$(mktemp -d)
    trap 'rm -r "$work"' EXIT
    for name in SHA256SUMS "$file"; do
        curl --fail --silent --show-error --location --proto-redir =https --output "$work/$name" "$url/$name" ||
            fail "failed to download $url/$name with curl"
    done
    (cd "$work" && grep "  $file\$" SHA256SUMS | sha256sum -c - >/dev/null) ||
        fail "$file does not have the checksum in $url/SHA256SUMS; nothing was installed"

    install -D -m 755 "$work/$file" "$directory/kayak" ||
        fail "failed to write to $directory; run this as root, or set KAYAK_INSTALL_DIR"
    # The PATH of sudo lacks /usr/local/bin on some distributions.
    echo "installed $directory/kayak; start a cluster with \`sudo $directory/kayak up\`"
}

main
