#!/bin/bash
# Checks the simulator, and runs generated workloads below it. Usage: simulate.sh [OPTIONS OF run.py]
set -euo pipefail
cd "$(dirname "$0")/../.."

if [[ $(uname -m) != x86_64 ]] || ! unshare --map-root-user --pid --fork --mount-proc --net true 2>/dev/null; then
    echo "SKIPPED: node-simulation: it needs x86-64 and user namespaces"
    exit
fi
# Each run has its own network. The ports affect its schedule, so a replay must get the same ones as `make soak`.
unset WARREN_PORT_RANGE
SIMULATOR=$(tests/virtual-time/build.sh)
export SIMULATOR
if (($# == 0)); then
    "$PYTHON" -m pytest tests/generated/simulator_cases.py
fi
"$PYTHON" tests/generated/run.py --simulator "$SIMULATOR" --seeds "${SEEDS:-60}" --minutes "${MINUTES:-120}" --jobs "$(nproc)" "$@"
