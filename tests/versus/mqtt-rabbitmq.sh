#!/bin/bash
# Runs three nodes of RabbitMQ 4.2 with MQTT for mqtt.py, until the standard input ends. Prints their ports on 127.0.0.2.
# Usage: mqtt-rabbitmq.sh DIRECTORY [LINES OF rabbitmq.conf]
set -euo pipefail
source tests/support/rabbitmq.sh

# A regular stop would first remove the queues of thousands of connections.
trap 'rabbitmq_signal KILL 2>/dev/null || true; rabbitmq_stop' EXIT
trap 'exit 130' INT TERM
rabbitmq_plugins=rabbitmq_mqtt
rabbitmq_erlang_flags="+Q 262144"
rabbitmq_config="mqtt.listeners.tcp.1 = $rabbitmq_second_listener
mqtt.durable_queue_type = quorum
mqtt.prefetch = 1000
mqtt.tcp_listen_options.backlog = 4096
mqtt.tcp_listen_options.nodelay = true
${2:-}"
rabbitmq_use_4 >&2
rabbitmq_start "$1" >&2
rabbitmq_command "$1/rabbitmqctl"
echo "${rabbitmq_ports[@]}"
read -r || true
