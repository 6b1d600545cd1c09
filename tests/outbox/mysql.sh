#!/bin/bash
# Prints the directory of MySQL's programs. micromamba installs them once, in the cache directory.
set -euo pipefail

version=9.6
prefix=${XDG_CACHE_HOME:-$HOME/.cache}/warren/mysql-$version
mkdir -p "$(dirname "$prefix")"
exec 9>"$prefix.lock"
flock 9
if [[ ! -x $prefix/bin/mysqld ]]; then
    if ! command -v micromamba >/dev/null; then
        echo "MySQL is installed with micromamba, which is not on the PATH" >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge mysql-{server,client}="$version" >&2
fi
echo "$prefix/bin"
