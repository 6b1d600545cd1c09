#!/bin/bash
# Starts a node of RabbitMQ 4.2, and compares Warren with it. Usage: run.sh [OPTIONS OF run.py]
set -euo pipefail
source tests/support/rabbitmq.sh

rabbitmq_use 4.2
# One scheduler that never spins, and no statistics: both would cost more CPU time than the programs.
rabbitmq_erlang_flags='+S 1 +SDcpu 1 +sbwt none +sbwtdcpu none +sbwtdio none'
stomp=$(free_port) mqtt=$(free_port)
rabbitmq_up 1 rabbitmq_management,rabbitmq_stomp,rabbitmq_mqtt \
    "stomp.listeners.tcp.1 = 127.0.0.1:$stomp" "mqtt.listeners.tcp.1 = 127.0.0.1:$mqtt" \
    "management_agent.disable_metrics_collector = true" "collect_statistics_interval = 600000"
"$PYTHON" -m tests.differential.run --rabbitmq "${rabbitmq_ports[1]}" "$rabbitmq_http" "$stomp" "$mqtt" "$@"
