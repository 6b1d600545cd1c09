#!/bin/bash
# What clients notice when a queue's leader is killed or frozen: Warren beside
# RabbitMQ's mirrored classic and quorum queues, three nodes each, one table.
# Usage: failover.sh [kill|freeze]...    RABBITMQ="4.2 3.10" selects the versions
set -euo pipefail
source tests/support/rabbitmq.sh
[[ $# -gt 0 ]] || set -- kill freeze

work=$(mktemp -d "${TMPDIR:-/tmp}/versus.XXXXXX")
clean_up() {
    # Frozen ones hear of no other signal.
    for pid in "$work"/warren*/node-*/pid; do
        if [[ -s $pid ]]; then kill -CONT "$(cat "$pid")" 2>/dev/null || true; fi
    done
    for cluster in "$work"/warren*; do
        if [[ -d $cluster ]]; then "$WARREN" cluster down --data "$cluster" >/dev/null || true; fi
    done
    rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

list() { local IFS=,; echo "$*"; }

# beside VERSION FAULT TYPE: on three fresh RabbitMQ nodes.
beside() (
    local kind=${3/classic/mirrored} uris=() pids=()
    rabbitmq_use "$1"
    trap 'rabbitmq_signal CONT 2>/dev/null || true; rabbitmq_stop' EXIT
    rabbitmq_config="cluster_partition_handling = ${partition_handling:-ignore}" \
        rabbitmq_start "$work/rabbitmq-$1-$2-$3" >/dev/null
    for n in 1 2 3; do
        uris+=("$(rabbitmq_uri "$n")")
        pids+=("$rabbitmq_dir/pid$n")
    done
    "$PYTHON" tests/versus/failover.py "RabbitMQ $1, $kind" --fault "$2" --queue "$kind-failover" --type "$3" \
        --uris "$(list "${uris[@]}")" --pids "$(list "${pids[@]}")" >>"$work/table"
)

# ours NAME FAULT [OPTION OF failover.py]: on three fresh Warren nodes.
ours() {
    local data=$work/warren-$2${3:-} uris=() pids=()
    "$WARREN" cluster up --data "$data" --nodes 3 --amqp-port 0 --http-port 0 --detach >/dev/null
    for n in 1 2 3; do
        uris+=("amqp://guest:guest@$(sed -n '/^\[amqp\]/,/^\[/s/^listen = "\(.*\)"/\1/p' "$data/node-$n/config.toml")")
        pids+=("$data/node-$n/pid")
    done
    "$PYTHON" tests/versus/failover.py "$1" --fault "${@:2}" \
        --uris "$(list "${uris[@]}")" --pids "$(list "${pids[@]}")" >>"$work/table"
    "$WARREN" cluster down --data "$data" >/dev/null
}

for fault in "$@"; do
    echo "$fault: Warren"
    ours Warren "$fault"
    ours "Warren, two consumers" "$fault" --second-consumer
    for version in $(rabbitmq_versions); do
        echo "$fault: RabbitMQ $version"
        [[ $version != 3.10 ]] || beside "$version" "$fault" classic
        beside "$version" "$fault" quorum
    done
done

echo
echo "three nodes, 500 messages a second; the queue's leader is killed, or frozen for 20 s; clients are on another node"
echo "the second consumer is on the leader's node"
printf '%-24s %-7s %12s %12s %6s %10s %12s\n' broker fault 'confirm gap' 'delivery gap' lost duplicates 'connections'
cat "$work/table"
