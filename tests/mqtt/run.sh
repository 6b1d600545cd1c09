#!/bin/bash
# Runs a script of this directory against clusters of the given binary, by default the tests of `make test`.
# Usage: run.sh WARREN [PYTHON ARGUMENTS]
set -euo pipefail

WARREN=$(realpath "$1")
export WARREN WARREN_NODE__THREADS=2
shift
cd "$(dirname "$0")"
export PYTHONPATH=$PWD/../pika:$PWD/../stomp
python=$(../pika/python.sh)
if (($# == 0)); then
    "$python" conformance.py
    set -- -m unittest discover --pattern 'test_*.py'
fi
exec "$python" "$@"
