#!/bin/bash
# Tests each cell of the table in docs/modes.md, each change of mode, and links under faults, on clusters of the given binary.
# Usage: run.sh WARREN [TEST...]
set -euo pipefail
WARREN=$(realpath "$1")
shift
export WARREN WARREN_NODE__THREADS=2
cd "$(dirname "$0")"
export PYTHONPATH=../pika:../stomp:../conversions
(($#)) || set -- table changes faults
exec "$(../pika/python.sh)" -W ignore::ResourceWarning -m unittest "$@"
