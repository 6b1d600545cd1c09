#!/bin/bash
# Fails if a program contains a directory of this build, which would make the build unrepeatable. Usage: check_paths.sh PROGRAM...
set -euo pipefail

# Cargo names the workspace's own files by relative paths. /target is what cargo.sh maps the target directory to.
directories=("${CARGO_HOME:-$HOME/.cargo}/registry")
target=$(realpath -m "${CARGO_TARGET_DIR:?}")
[[ $target == /target ]] || directories+=("$target")
for program; do
    for directory in "${directories[@]}"; do
        if found=$(LC_ALL=C grep --text --only-matching --max-count 1 --perl-regexp "\Q$directory\E/[[:graph:]]{0,100}" "$program"); then
            echo "$program contains a path of this machine: ${found%%$'\n'*}" >&2
            exit 1
        fi
    done
done
