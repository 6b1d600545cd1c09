#!/bin/bash
# Builds and runs the membership simulation. Usage: run.sh [OPTIONS OF THE PROGRAM]
# Without options, it replays the stored histories, and then runs SEEDS seeds that follow the hash of the commit.
set -euo pipefail
cd "$(dirname "$0")/../.."

deploy/build.sh --bin membership-simulation
simulation=$CARGO_TARGET_DIR/quick/membership-simulation
if (($# > 0)); then
    exec "$simulation" "$@"
fi
"$simulation" --history tests/membership-simulation/histories/*.json
commit=$(git log -1 --format=%H 2>/dev/null || echo 0)
"$simulation" --first "$((16#${commit:0:7}))" --seeds "${SEEDS:-300}"
