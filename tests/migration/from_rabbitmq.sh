#!/bin/bash
# Migrates a private RabbitMQ 3.10 to a cluster of Warren, and then runs it as a site beside another cluster.
# Usage: from_rabbitmq.sh [OPTIONS OF migrate.py]
set -euo pipefail
source tests/support/rabbitmq.sh

rabbitmq_use 3.10
rabbitmq_up 1 rabbitmq_management,rabbitmq_federation,rabbitmq_federation_management
api=http://guest:guest@127.0.0.1:$rabbitmq_http
"$PYTHON" tests/migration/definitions.py "$rabbitmq_http"
"$PYTHON" tests/migration/migrate.py --http "$api" --amqp "$(rabbitmq_uri 1)" "$@"
"$PYTHON" tests/remote/sites.py --rabbitmq "$api" "$(rabbitmq_uri 1)"
