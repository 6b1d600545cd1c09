#!/bin/bash
# Benchmarks Warren beside three nodes of RabbitMQ, with one table per version (RABBITMQ="4.2 3.10").
# Usage: table.sh [OPTIONS OF table.py]
set -euo pipefail
source tests/support/rabbitmq.sh

for version in $(rabbitmq_versions); do (
    rabbitmq_use "$version"
    rabbitmq_up 3 ""
    "$PYTHON" tests/versus/table.py "$WARREN" "$@" --rabbitmq-version "$version" \
        --rabbitmq "$(rabbitmq_uri 1)" "$(rabbitmq_uri 2)" "$(rabbitmq_uri 3)" \
        --pids "$(<"$rabbitmq_dir/pid1")" "$(<"$rabbitmq_dir/pid2")" "$(<"$rabbitmq_dir/pid3")"
) done
