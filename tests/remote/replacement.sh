#!/bin/bash
# Runs replacement.py with each version of RabbitMQ in $RABBITMQ. Usage: replacement.sh [OPTIONS OF PYTEST]
set -euo pipefail
source tests/support/rabbitmq.sh

for version in ${RABBITMQ:-3.10 4.2}; do
    (
        rabbitmq_use "$version"
        rabbitmq_unmirrored=1
        rabbitmq_up 1 rabbitmq_shovel_management,rabbitmq_federation_management "cluster_name = branch" "collect_statistics_interval = 500"
        echo "RabbitMQ $version"
        export RABBITMQ_VERSION=$version RABBITMQ_PORTS="${rabbitmq_ports[1]} $rabbitmq_http"
        "$PYTHON" -m pytest tests/remote/replacement.py "$@"
    )
done
