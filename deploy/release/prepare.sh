#!/bin/bash
# Checks what a release needs, before its build takes hours. Usage: [TOOLCHAIN=version] [SIGNING_KEY=id] prepare.sh
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() {
    echo "$1" >&2
    exit 2
}

wanted=${TOOLCHAIN:-$(<deploy/release/toolchain)}
found=$(rustc --version | cut -d ' ' -f 2)
[[ $found == "$wanted" ]] ||
    fail "releases are built with Rust $wanted, but this is $found: set RUSTUP_TOOLCHAIN=$wanted, or accept it with TOOLCHAIN=$found"

if [[ -n ${SIGNING_KEY-} ]]; then
    gpg --list-secret-keys -- "$SIGNING_KEY" >/dev/null || fail "SIGNING_KEY=$SIGNING_KEY is not a secret key of GnuPG"
fi

deploy/deny.sh
