#!/bin/bash
# Benchmarks Warren beside the null broker and three nodes of RabbitMQ, with one table per version (RABBITMQ="4.2 3.10").
# Usage: table.sh [OPTIONS OF table.py]. With NULL_BROKER=path, it uses that program instead of building one.
set -euo pipefail
source tests/support/rabbitmq.sh

if [[ -z ${NULL_BROKER:-} ]]; then
    deploy/prerequisites.sh build
    deploy/build.sh --bin warren-null-broker
    NULL_BROKER=${CARGO_TARGET_DIR:-target}/quick/warren-null-broker
fi
for version in $(rabbitmq_versions); do (
    rabbitmq_use "$version"
    rabbitmq_up 3 ""
    "$PYTHON" tests/versus/table.py "$WARREN" "$@" --null-broker "$NULL_BROKER" --rabbitmq-version "$version" \
        --rabbitmq "$(rabbitmq_uri 1)" "$(rabbitmq_uri 2)" "$(rabbitmq_uri 3)" \
        --pids "$(<"$rabbitmq_dir/pid1")" "$(<"$rabbitmq_dir/pid2")" "$(<"$rabbitmq_dir/pid3")"
) done
