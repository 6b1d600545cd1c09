#!/bin/bash
# Benchmarks AMQP 0-9-1, AMQP 1.0 and STOMP on Warren, RabbitMQ 4.2 and Artemis. Usage: protocols.sh [OPTIONS OF protocols.py]
set -euo pipefail
source tests/support/rabbitmq.sh

rabbitmq_use 4.2
rabbitmq_up 3 rabbitmq_stomp "stomp.listeners.tcp.1 = $rabbitmq_second_listener"
"$PYTHON" tests/versus/protocols.py "$(rabbitmq_uri 1)" "stomp://guest:guest@127.0.0.2:${rabbitmq_ports[1]}" "$@"
