#!/bin/bash
# Publishes with each protocol and consumes with each, on a cluster of the given binary.
# Usage: run.sh WARREN
set -euo pipefail
WARREN=$(realpath "$1")
export WARREN WARREN_NODE__THREADS=2
cd "$(dirname "$0")"
exec "$(../pika/python.sh)" -m unittest matrix mqtt_routes
