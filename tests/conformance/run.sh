#!/bin/bash
# Runs the conformance cases against three Warren nodes and compares the results with the recordings of RabbitMQ 3.10 and 4.2.
# Usage: run.sh WARREN [--live] [THEME/CASE...]
# --live first renews both recordings. It installs 3.10 from Debian, and 4.2 from conda-forge into $RABBITMQ_4_PREFIX.
set -euo pipefail
cd "$(dirname "$0")"

warren=$(realpath "$1")
shift
live=
if [[ ${1:-} == --live ]]; then
    live=1
    shift
fi
source ../on_a_cluster.sh
source ../versus/rabbitmq.sh

# rabbitmqadmin is a single file, so extracting it from the package is enough.
if ! command -v rabbitmqadmin >/dev/null; then
    tool=${XDG_CACHE_HOME:-$HOME/.cache}/warren/rabbitmqadmin
    if [[ ! -s $tool ]]; then
        package=$(mktemp -d)
        (
            cd "$package"
            apt-get download -qq rabbitmq-server 2>/dev/null || {
                apt-get update -qq
                apt-get download -qq rabbitmq-server
            }
            dpkg-deb -x ./*.deb .
        )
        mkdir -p "$(dirname "$tool")"
        cp "$package/usr/bin/rabbitmqadmin" "$tool"
        rm -rf "$package"
    fi
    export RABBITMQADMIN=$tool
fi

# record VERSION [THEME/CASE...]: runs in a subshell, because selecting a version changes PATH.
record() (
    version=$1
    shift
    if [[ $version == 4.2 ]]; then rabbitmq_use_4; else rabbitmq_install; fi
    dir=$(mktemp -d "${TMPDIR:-/tmp}/warren-conformance.XXXXXX")
    trap 'status=$?; rabbitmq_stop; rm -rf "$dir"; exit $status' EXIT
    trap 'exit 130' INT TERM
    echo "starting RabbitMQ $version"
    api=$(free_port)
    rabbitmq_plugins=rabbitmq_management,rabbitmq_shovel_management,rabbitmq_federation_management,rabbitmq_event_exchange
    rabbitmq_plugins+=,rabbitmq_consistent_hash_exchange,rabbitmq_recent_history_exchange,rabbitmq_sharding
    # By default, consumer timeouts are checked once a minute, and dead letters are retried after three minutes.
    rabbitmq_erlang_flags+=' -rabbit channel_tick_interval 500 dead_letter_worker_publisher_confirm_timeout 3000'
    rabbitmq_config="load_definitions = $PWD/definitions.json
management.tcp.ip = 127.0.0.1
management.tcp.port = $api
log.exchange = true
log.exchange.level = info"
    rabbitmq_start "$dir/rabbitmq" 1
    rabbitmq_command "$dir/rabbitmqctl"
    python3 -u run.py --broker rabbitmq --address "127.0.0.1:${rabbitmq_ports[1]}" --api "127.0.0.1:$api" \
        --command "$dir/rabbitmqctl" --record "$version" "$@"
)

if [[ $live ]]; then
    record 3.10 "$@"
    record 4.2 "$@"
fi

start "$warren"
WARREN_NODE=$(http_uri 1)
export WARREN_NODE
"$warren" definitions import definitions.json
addresses=()
for n in 1 2 3; do
    address=$(uri $n)
    api=$(http_uri $n)
    addresses+=(--address "${address##*@}" --api "${api#http://}")
done
python3 -u run.py --broker warren "${addresses[@]}" --command "$warren" --data "$data" --compare "$@"
