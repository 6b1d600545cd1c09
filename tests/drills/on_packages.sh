#!/bin/bash
# Runs tests of `warren drill --node` on machines made of namespaces. Usage: on_packages.sh ARGUMENTS OF PYTEST
# PACKAGE names the Debian package. Without it, one is built from $WARREN.
set -euo pipefail

root=()
((EUID == 0)) || root=(sudo "HOME=$HOME" "XDG_CACHE_HOME=${XDG_CACHE_HOME:-$HOME/.cache}")
isolated=("${root[@]}" unshare --mount --net --pid --cgroup --fork --kill-child --mount-proc)
if ! "${isolated[@]}" bash -c 'mount -t cgroup2 cgroup2 /mnt && ip link add name lan type bridge'; then
    echo "SKIPPED: the drills of deployed clusters: namespaces are not available"
    exit
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if [[ -z ${PACKAGE:-} ]]; then
    packages=$(RELAY=$CARGO_TARGET_DIR/quick/warren-relay deploy/debian/build.sh "$WARREN" "$work")
    read -r PACKAGE <<<"$packages"
fi
debian=$("${root[@]}" tests/packages/debian.sh)
"${isolated[@]}" env "WARREN=$WARREN" "PACKAGE=$PACKAGE" "DEBIAN=$debian" "PYTEST_TIMEOUT=${PYTEST_TIMEOUT:-14400}" \
    "$PYTHON" -B -m pytest "$@"
