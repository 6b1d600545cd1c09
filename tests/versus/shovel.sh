#!/bin/bash
# Benchmarks the shovels of Warren and RabbitMQ 3.10 beside a plain client. Usage: shovel.sh [OPTIONS OF shovel.py]
set -euo pipefail
source tests/support/rabbitmq.sh

rabbitmq_use 3.10
rabbitmq_up 3 rabbitmq_shovel
rabbitmq_command "$rabbitmq_dir/rabbitmqctl"
"$PYTHON" tests/versus/shovel.py --rabbitmq "$(rabbitmq_uri 1)" --rabbitmqctl "$rabbitmq_dir/rabbitmqctl" "$@"
