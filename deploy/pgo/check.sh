#!/bin/bash
# Fails unless a profile has executed functions of every crate in `crates`. Usage: llvm-profdata show --covered PROFILE | check.sh
set -euo pipefail

covered=$(mktemp)
trap 'rm -f "$covered"' EXIT
cat >"$covered"
missing=()
for crate in $(grep -v '^#' "$(dirname "$0")/crates"); do
    # A mangled path begins with the crate's name, or with the type of a trait's implementation.
    pattern="_ZN${#crate}${crate}[0-9]|_ZN[0-9]+_[$]LT[$]${crate}[.][.]"
    # The compiler names the functions of the global allocator.
    [[ $crate != warren_allocator ]] || pattern='___rust_alloc$'
    grep -qE "$pattern" "$covered" || missing+=("$crate")
done
if ((${#missing[@]})); then
    echo "the profile covers no function of ${missing[*]}: train it again with this source, and add a load that uses them" >&2
    exit 1
fi
