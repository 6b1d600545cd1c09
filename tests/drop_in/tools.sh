#!/bin/bash
# Installs programs from conda-forge once, and prints their directory.
# Usage: tools.sh NAME PACKAGE...
set -euo pipefail

prefix=${XDG_CACHE_HOME:-$HOME/.cache}/warren/$1-$(sha256sum <<<"$*" | cut -c1-12)
if [[ ! -e $prefix/complete ]]; then
    micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "${@:2}" >&2
    touch "$prefix/complete"
fi
echo "$prefix/bin"
