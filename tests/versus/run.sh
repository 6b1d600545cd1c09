#!/bin/bash
# Benchmarks Warren beside three nodes of RabbitMQ, with one table per version (RABBITMQ="4.2 3.10").
# Usage: run.sh WARREN [OPTIONS OF table.py]
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/versus/rabbitmq.sh
source "$here/rabbitmq.sh"
python=$("$here/../pika/python.sh")

clean_up() {
    # A stopped process handles no other signal.
    rabbitmq_signal CONT 2>/dev/null || true
    rabbitmq_stop
    rm -rf "$work"
}

for version in $(rabbitmq_versions); do (
    rabbitmq_use "$version"
    work=$(mktemp -d "${TMPDIR:-/tmp}/versus.XXXXXX")
    trap clean_up EXIT
    trap 'exit 130' INT TERM
    echo "starting three nodes of RabbitMQ $version in $work" >&2
    rabbitmq_start "$work"
    "$python" "$here/table.py" "$@" --rabbitmq "$(rabbitmq_uri 1)" --rabbitmq-version "$version" \
        --pids "$(<"$work/pid1")" "$(<"$work/pid2")" "$(<"$work/pid3")"
) done
