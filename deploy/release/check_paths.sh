#!/bin/bash
# Fails if a program contains a directory of this build, which would make the build unrepeatable. Usage: check_paths.sh PROGRAM...
set -euo pipefail

directories=("$(realpath "$(dirname "$0")/../..")" "${CARGO_HOME:-$HOME/.cargo}" "${CARGO_TARGET_DIR:?}")
for program; do
    for directory in "${directories[@]}"; do
        if found=$(grep --text --only-matching --max-count 1 --perl-regexp "(?<![\w.-])\Q$directory\E/[[:graph:]]{0,100}" "$program"); then
            echo "$program contains a path of this machine: ${found%%$'\n'*}" >&2
            exit 1
        fi
    done
done
