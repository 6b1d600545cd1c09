#!/bin/bash
# Runs one group of the Python tests against clusters of the given program.
# Usage: run.sh WARREN MESSAGES queues|failover|links
set -euo pipefail
cd "$(dirname "$0")"

warren=$(realpath "$1")
messages=$2
python=$(./python.sh)

run() {
    local start=$SECONDS
    "$python" "$@"
    echo "$*: $((SECONDS - start)) s"
}

# The tests in Rust have nodes with their share of the cores, which may be one.
export WARREN=$warren WARREN_NODE__THREADS=2
case $3 in
queues)
    run -m unittest conformance
    run -m unittest current guards hostile queues resuming secured standby tenants
    run streams.py --messages "$messages"
    run -m unittest partitions
    run scheduled.py
    run kept.py
    run full_disk.py
    run spilling.py
    ;;
failover)
    run -m unittest groups selective
    run forming.py
    run rabbitmq_server.py
    run released.py
    run damaged_table.py
    run failover.py --messages "$messages" --gap 5
    run failover.py --messages "$messages" --kill-all
    run mirrored.py --messages "$messages"
    run synchronizing.py
    run moving.py --messages 2000
    run lagging.py
    run reshape.py
    run haproxy.py
    ;;
links)
    run shovel.py --messages 2000
    run federation.py
    run sites.py
    run site_queues.py
    run links.py
    # Beside a RabbitMQ, where there is one.
    if [[ -x /usr/lib/rabbitmq/bin/rabbitmq-server ]]; then
        ./rabbitmq.sh "$python" --queues 20 --messages 2000 --kills 1 --after 1.5
    fi
    ;;
*)
    echo "unknown group $3: expected queues, failover or links" >&2
    exit 2
    ;;
esac
