#!/bin/bash
# Prints the path of SeaweedFS's program. micromamba installs it once, in the cache directory.
set -euo pipefail

version=4.18
prefix=${XDG_CACHE_HOME:-$HOME/.cache}/warren/seaweedfs-$version
mkdir -p "$(dirname "$prefix")"
exec 9>"$prefix.lock"
flock 9
if [[ ! -x $prefix/bin/weed ]]; then
    if ! command -v micromamba >/dev/null; then
        echo "SeaweedFS is installed with micromamba, which is not on the PATH" >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "seaweedfs=$version" >&2
fi
echo "$prefix/bin/weed"
