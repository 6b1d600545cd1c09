#!/bin/bash
# Checks the licences, duplicates, sources and advisories of the Rust dependencies against deny.toml.
# Installs cargo-deny if it is missing: Debian's package where there is one, otherwise from source.
set -euo pipefail
cd "$(dirname "$0")/.."

version=0.19.0
root=${XDG_CACHE_HOME:-$HOME/.cache}/warren/cargo-deny-$version
PATH=$PATH:$root/bin

if ! command -v cargo-deny >/dev/null; then
    if apt-cache show cargo-deny 2>/dev/null | grep '^Version:' >/dev/null; then
        deploy/prerequisites.sh deny
    else
        echo "compiling cargo-deny $version, once: a few minutes" >&2
        # Optimization would take longer than it ever saves.
        CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --debug --version "$version" --root "$root" cargo-deny
    fi
fi
cargo-deny --locked check --deny unmatched-skip --deny unnecessary-skip licenses bans sources
if errors=$(GIT_TERMINAL_PROMPT=0 timeout 60 cargo-deny fetch db 2>&1); then
    cargo-deny --locked check --disable-fetch advisories
else
    echo "$errors" >&2
    echo "SKIPPED: advisories: RustSec's database is not reachable"
fi
