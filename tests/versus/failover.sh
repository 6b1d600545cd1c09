#!/bin/bash
# What clients notice when a queue's leader is killed or frozen: Warren beside
# RabbitMQ's mirrored classic and quorum queues, three nodes each, one table.
# Usage: failover.sh [kill|freeze]...    RABBITMQ="4.2 3.10" selects the versions
set -euo pipefail
source tests/support/rabbitmq.sh
[[ $# -gt 0 ]] || set -- kill freeze

table=$(mktemp)
trap 'rm "$table"' EXIT
trap 'exit 130' INT TERM

# beside VERSION FAULT TYPE: measures three new nodes of RabbitMQ.
beside() (
    kind=${3/classic/mirrored}
    rabbitmq_use "$1"
    rabbitmq_up 3 "" "cluster_partition_handling = ${partition_handling:-ignore}" >/dev/null
    "$PYTHON" tests/versus/failover.py "RabbitMQ $1, $kind" --fault "$2" --queue "$kind-failover" --type "$3" \
        --uris "$(rabbitmq_uri 1)" "$(rabbitmq_uri 2)" --pid "$(<"$rabbitmq_dir/pid1")" >>"$table"
)

for fault in "$@"; do
    echo "$fault: Warren"
    "$PYTHON" tests/versus/failover.py Warren --fault "$fault" >>"$table"
    "$PYTHON" tests/versus/failover.py "Warren, two consumers" --fault "$fault" --second-consumer >>"$table"
    for version in $(rabbitmq_versions); do
        echo "$fault: RabbitMQ $version"
        [[ $version != 3.10 ]] || beside "$version" "$fault" classic
        beside "$version" "$fault" quorum
    done
done

echo
echo "three nodes, 500 messages per second; the queue's leader is killed, or frozen for 20 s; clients are on another node"
echo "the second consumer is on the leader's node"
printf '%-24s %-7s %12s %12s %6s %10s %12s\n' broker fault 'confirm gap' 'delivery gap' lost duplicates 'connections'
cat "$table"
