#!/bin/bash
# Progress of a quorum queue while all nodes get the CPU only now and then: Warren beside RabbitMQ, three nodes each.
# Usage: starvation.sh [--pauses SECONDS...] [--seconds SECONDS] [--seed NUMBER]    RABBITMQ="4.2 3.10" selects the versions
set -euo pipefail
source tests/support/rabbitmq.sh

"$PYTHON" tests/versus/starvation.py "$@"
for version in $(rabbitmq_versions); do
    (
        rabbitmq_use "$version"
        rabbitmq_up 3 "" >/dev/null
        "$PYTHON" tests/versus/starvation.py "$@" --name "RabbitMQ $version" --uris "$(rabbitmq_uri 1)" "$(rabbitmq_uri 2)" \
            --pids "$(<"$rabbitmq_dir/pid1")" "$(<"$rabbitmq_dir/pid2")" "$(<"$rabbitmq_dir/pid3")"
    )
done
