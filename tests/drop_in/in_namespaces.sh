#!/bin/bash
# Builds the container images and runs setups on them, in namespaces instead of a container engine.
# Usage: in_namespaces.sh [--rabbitmq] ARGUMENTS OF PYTEST
# --rabbitmq runs the setups on Debian's RabbitMQ, to check the setups themselves.
set -euo pipefail

cache=${XDG_CACHE_HOME:-$HOME/.cache}
root=()
((EUID == 0)) || root=(sudo "HOME=$HOME" "XDG_CACHE_HOME=$cache")
work=$(mktemp -d)
trap '"${root[@]}" rm -rf "$work"' EXIT
umask 022
# The binary replaces the Dockerfile's compilation, as with `--build-context program=DIRECTORY`.
if [[ $1 == --rabbitmq ]]; then shift; else install -D "$WARREN" "$work/program/usr/bin/warren"; fi

isolated=("${root[@]}" unshare --mount --pid --fork --kill-child --mount-proc)
if ! "${isolated[@]}" --net ip link add name lan type bridge; then
    echo "SKIPPED: the container images: namespaces are not available"
    exit
fi
debian=$("${root[@]}" tests/packages/debian.sh)
python=(env "PYTEST_TIMEOUT=${PYTEST_TIMEOUT:-14400}" "WORK=$work" "DEBIAN=$debian" "LAYERS=$cache/warren/layers" "RENDERED=${RENDERED:-}" "$PYTHON" -B)
# Only the build has a network, for Debian's packages. The tests find its layers again.
"${isolated[@]}" "${python[@]}" -m tests.drop_in.support
"${isolated[@]}" --net "${python[@]}" -m pytest "$@"
