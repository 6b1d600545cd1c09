#!/bin/bash
# Benchmarks the stream protocol on three nodes of Warren and of RabbitMQ 4.2. Usage: versus.sh [SECONDS PER LOAD]
set -euo pipefail
source tests/support/rabbitmq.sh

rabbitmq_use 4.2
rabbitmq_up 3 rabbitmq_stream "stream.listeners.tcp.1 = $rabbitmq_second_listener"
"$PYTHON" tests/stream/versus.py 127.0.0.2 "${rabbitmq_ports[1]}" "${1:-3}"
