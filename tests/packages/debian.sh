#!/bin/bash
# Says where a folder with bare Debian is, of this machine's release: made once, in the user's cache
# folder. Machines that are made of it have no way out, so what their packages need is in apt's cache.
set -euo pipefail

release=$(. /etc/os-release && echo "$VERSION_CODENAME")
base=${XDG_CACHE_HOME:-$HOME/.cache}/warren/debian-$release-$(sha256sum "$0" | cut -c1-12)

# Several suites may ask at the same time.
mkdir -p "${base%/*}"
exec 9>"$base.lock"
flock 9

# Made under another name first: an interrupted one is not taken for whole.
if [[ ! -d $base ]]; then
    echo "making a folder with bare Debian in $base" >&2
    rm -rf "$base.new"
    mmdebstrap --quiet --mode=root --variant=minbase --include=systemd-sysv --skip=cleanup/apt \
        --customize-hook='chroot "$1" apt-get clean' \
        --customize-hook='chroot "$1" apt-get install --yes --download-only amqp-tools ca-certificates logrotate >/dev/null' \
        "$release" "$base.new" >&2
    mv "$base.new" "$base"
fi
echo "$base"
