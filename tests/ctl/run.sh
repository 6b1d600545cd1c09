#!/bin/bash
# Tests rabbitmqctl and the other compatible commands.
#   run.sh WARREN              compares them with the recordings, and runs the tests of the socket and of a cluster
#   run.sh --record VERSION    records RabbitMQ 4.2 (needs micromamba), or after it 3.10
set -euo pipefail

tests=$(realpath "$(dirname "$0")/..")
python=$("$tests/pika/python.sh")
export PYTHONPATH=$tests/pika

if [[ ${1:?usage: run.sh WARREN | --record VERSION} != --record ]]; then
    WARREN=$(realpath "$1") exec "$python" -m unittest discover --start-directory "$tests/ctl" "${@:2}"
fi

# shellcheck source=tests/versus/rabbitmq.sh
source "$tests/versus/rabbitmq.sh"
if [[ ${2:?4.2 or 3.10} == 4.2 ]]; then rabbitmq_use_4; else rabbitmq_install; fi
work=$(mktemp -d "${TMPDIR:-/tmp}/warren-ctl.XXXXXX")
trap 'rabbitmq_stop; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
rabbitmq_plugins=rabbitmq_federation,rabbitmq_shovel rabbitmq_unmirrored=1 rabbitmq_start "$work" 1
rabbitmq_node 1 env PYTHONPATH="$PYTHONPATH" \
    RABBITMQ_CTL_ERL_ARGS="+S 1 +sbwt none -kernel inet_dist_use_interface {127,0,0,1}" \
    "$python" "$tests/ctl/record.py" "$2" "$work" "$rabbitmq_bin"
