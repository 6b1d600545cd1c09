#!/bin/bash
# Starts a node of RabbitMQ, and renews a suite's recording of it. Usage: record.sh SUITE 3.10|4.2 [CASE...]
set -euo pipefail
source tests/support/rabbitmq.sh

suite=$1 version=$2
shift 2
rabbitmq_use "$version"

case $suite in
amqp10)
    rabbitmq_up 1 rabbitmq_management
    "$PYTHON" tests/amqp10/conformance.py --record "${rabbitmq_ports[1]}" "$rabbitmq_http"
    ;;
authentication)
    "$PYTHON" tests/authentication/compare.py "$rabbitmq_bin/rabbitmq-server"
    ;;
authorization)
    rabbitmq_up 1 rabbitmq_management,rabbitmq_shovel_management,rabbitmq_federation_management
    "$PYTHON" tests/authorization/run.py --record "$rabbitmq_http" "${rabbitmq_ports[1]}" "$@"
    ;;
conformance)
    plugins=rabbitmq_management,rabbitmq_shovel_management,rabbitmq_federation_management,rabbitmq_event_exchange
    plugins+=,rabbitmq_consistent_hash_exchange,rabbitmq_recent_history_exchange,rabbitmq_sharding
    # By default, consumer timeouts are checked once a minute, and dead letters are retried after three minutes.
    rabbitmq_erlang_flags+=' -rabbit channel_tick_interval 500 dead_letter_worker_publisher_confirm_timeout 3000'
    rabbitmq_up 1 "$plugins" "load_definitions = $PWD/tests/conformance/definitions.json" \
        "log.exchange = true" "log.exchange.level = info"
    rabbitmq_command "$rabbitmq_dir/rabbitmqctl"
    "$PYTHON" -u tests/conformance/run.py --rabbitmq "${rabbitmq_ports[1]}" "$rabbitmq_http" "$rabbitmq_dir/rabbitmqctl" \
        --record "$version" "$@"
    ;;
ctl)
    rabbitmq_unmirrored=1
    rabbitmq_up 1 rabbitmq_federation,rabbitmq_shovel
    rabbitmq_node 1 env PYTHONPATH="$PWD" \
        RABBITMQ_CTL_ERL_ARGS="+S 1 +sbwt none -kernel inet_dist_use_interface {127,0,0,1}" \
        "$PYTHON" tests/ctl/record.py "$version" "$rabbitmq_dir" "$rabbitmq_bin"
    ;;
stomp)
    stomp=$(free_port) websocket=$(free_port)
    rabbitmq_up 1 rabbitmq_management,rabbitmq_stomp,rabbitmq_web_stomp "stomp.listeners.tcp.1 = 127.0.0.1:$stomp" \
        "web_stomp.tcp.ip = 127.0.0.1" "web_stomp.tcp.port = $websocket" "collect_statistics_interval = 500"
    "$PYTHON" tests/stomp/conformance.py --record "$stomp" "$websocket" "${rabbitmq_ports[1]}" "$rabbitmq_http"
    ;;
stream)
    stream=$(free_port)
    rabbitmq_up 1 rabbitmq_stream_management "stream.listeners.tcp.1 = 127.0.0.1:$stream" "collect_statistics_interval = 500"
    "$PYTHON" tests/stream/conformance.py --record "$stream" "${rabbitmq_ports[1]}" "$rabbitmq_http"
    ;;
*)
    echo "the suite $suite has no recording" >&2
    exit 2
    ;;
esac
