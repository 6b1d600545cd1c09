#!/bin/bash
# Tests AMQP 1.0 against clusters of the given binary.
# Usage: run.sh WARREN [clients|artemis]
set -euo pipefail
WARREN=$(realpath "$1")
export WARREN WARREN_NODE__THREADS=2
cd "$(dirname "$0")"

python=$(../pika/python.sh)
if [[ ${2:-} == clients ]]; then
    "$python" failover.py proton rhea rhea-websocket go java java-recovery
elif [[ ${2:-} == artemis ]]; then
    "$python" -m unittest shovels.WithArtemis
else
    "$python" conformance.py
    "$python" -m unittest test_server test_jms test_logins test_copies test_bench shovels.WithWarren
    "$python" failover.py proton
fi
