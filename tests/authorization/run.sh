#!/bin/bash
# Runs the authorization matrices against Warren, or renews the recording of RabbitMQ.
#   run.sh WARREN                        everything
#   run.sh WARREN WORD...                the cases of HTTP and AMQP 0-9-1 whose name contains one of the words
#   run.sh WARREN --protocols [WORD...]  the same for the rows of the other protocols
#   run.sh --record [WORD...]            records those cases; micromamba installs RabbitMQ 4.2 if it is missing
set -euo pipefail

tests=$(realpath "$(dirname "$0")/..")
python=$("$tests/pika/python.sh")
export PYTHONPATH=$tests/conformance:$tests/pika

if [[ ${1:?usage: run.sh WARREN [--protocols] [WORD...] | --record [WORD...]} != --record ]]; then
    WARREN=$(realpath "$1")
    export WARREN
    if [[ ${2:---protocols} == --protocols ]]; then
        PYTHONPATH=$tests/authorization:$tests/pika "$python" "$tests/authorization/protocols/run.py" "${@:3}"
        (($# == 1)) || exit 0
    fi
    exec "$python" "$tests/authorization/run.py" "${@:2}"
fi

# shellcheck source=tests/versus/rabbitmq.sh
source "$tests/versus/rabbitmq.sh"
rabbitmq_use_4
work=$(mktemp -d "${TMPDIR:-/tmp}/warren-authorization.XXXXXX")
trap 'rabbitmq_stop; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
http=$(free_port)
rabbitmq_plugins=rabbitmq_management,rabbitmq_shovel_management,rabbitmq_federation_management \
    rabbitmq_config="management.tcp.ip = 127.0.0.1
management.tcp.port = $http" \
    rabbitmq_start "$work" 1
"$python" "$tests/authorization/run.py" --record "$http" "${rabbitmq_ports[1]}" "${@:2}"
