#!/bin/bash
# Runs Make targets side by side, in the order given, and prints each one's output when it ends.
# The binary must be built already. Usage: suites.sh JOBS TARGET...
set -euo pipefail
cd "$(dirname "$0")/.."

jobs=$1
shift
logs=$(mktemp -d "${TMPDIR:-/tmp}/warren-suites.XXXXXX")
trap 'rm -rf "$logs"' EXIT

run() {
    local suite=$1 result=passed ports=$((12000 / jobs))
    # A cluster whose nodes are all down must not lose its ports to a cluster of another suite.
    export WARREN_PORT_RANGE=$((20000 + slot * ports))-$((20000 + (slot + 1) * ports - 1))
    echo "== $suite started"
    make --no-print-directory --assume-old=build "$suite" >"$logs/$suite" 2>&1 </dev/null || result=FAILED
    printf '%-22s %s %5d s\n' "$suite" $result $SECONDS >>"$logs/summary"
    { echo "== $suite $result" && flock "$logs" cat "$logs/$suite"; }
}
export -f run
export jobs logs

printf '%s\n' "$@" | xargs --max-procs "$jobs" --max-args 1 --process-slot-var slot bash -c 'run "$0"'

echo "== summary"
cat "$logs/summary"
(($(grep -c ' passed ' "$logs/summary") == $#))
