#!/bin/bash
# Builds the container images and runs setups on them, in namespaces instead of a container engine.
#   run.sh WARREN [ARGUMENTS OF UNITTEST]
#   run.sh --rabbitmq [ARGUMENTS OF UNITTEST]   runs the same setups on Debian's RabbitMQ, to check the setups themselves
set -euo pipefail

cache=${XDG_CACHE_HOME:-$HOME/.cache}
root=()
((EUID == 0)) || root=(sudo "HOME=$HOME" "XDG_CACHE_HOME=$cache")
work=$(mktemp -d)
trap '"${root[@]}" rm -rf "$work"' EXIT
umask 022
# The binary replaces the Dockerfile's compilation, as with `--build-context program=DIRECTORY`.
[[ $1 == --rabbitmq ]] || install -D "$1" "$work/program/usr/bin/warren"
shift
cd "$(dirname "$0")"

isolated=("${root[@]}" unshare --mount --pid --fork --kill-child --mount-proc)
if ! "${isolated[@]}" --net ip link add name lan type bridge; then
    echo "namespaces are not available here: the images are not tested"
    exit
fi
debian=$("${root[@]}" ../packages/debian.sh)
python=(env "WORK=$work" "DEBIAN=$debian" "LAYERS=$cache/warren/layers" "RENDERED=${RENDERED:-}" "$(../pika/python.sh)" -B)
# Only the build has a network, for Debian's packages. The tests find its layers again.
"${isolated[@]}" "${python[@]}" support.py
"${isolated[@]}" --net "${python[@]}" -m unittest --verbose "$@"
