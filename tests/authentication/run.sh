#!/bin/bash
# Tests the LDAP and HTTP authentication backends against slapd and a mock service.
# Usage: run.sh WARREN    runs the tests
#        run.sh --record  records RabbitMQ 4.2's behaviour in recording.json
set -euo pipefail
[[ $1 == --record ]] || WARREN=$(realpath "$1")
cd "$(dirname "$0")"

python=$(../pika/python.sh)
export WARREN PYTHONPATH=$PWD/../pika
if [[ $1 == --record ]]; then
    source ../versus/rabbitmq.sh
    rabbitmq_use_4
    exec "$python" compare.py "$rabbitmq_bin/rabbitmq-server"
fi
"$python" compare.py
"$python" -m unittest test_backends
