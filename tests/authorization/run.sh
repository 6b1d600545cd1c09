#!/bin/bash
# Runs the authorization matrix against three nodes of Warren, or renews the recording of RabbitMQ.
#   run.sh WARREN [WORD...]    only the cases whose name contains one of the words
#   run.sh --record [PREFIX]   PREFIX is a conda environment with RabbitMQ 4.2; micromamba creates it if it is missing
set -euo pipefail

tests=$(realpath "$(dirname "$0")/..")
python=$("$tests/pika/python.sh")
export PYTHONPATH=$tests/conformance:$tests/pika

if [[ ${1:?usage: run.sh WARREN [WORD...] | --record [PREFIX]} != --record ]]; then
    WARREN=$(realpath "$1") exec "$python" "$tests/authorization/run.py" "${@:2}"
fi

prefix=$(realpath -m "${2:-${XDG_CACHE_HOME:-$HOME/.cache}/warren/rabbitmq-4.2}")
if [[ ! -x $prefix/bin/rabbitmq-server ]]; then
    micromamba create --yes --prefix "$prefix" --channel conda-forge rabbitmq-server=4.2
fi
# shellcheck source=tests/versus/rabbitmq.sh
source "$tests/versus/rabbitmq.sh"
PATH=$prefix/bin:$PATH
rabbitmq_bin=$prefix/lib/rabbitmq/sbin
work=$(mktemp -d "${TMPDIR:-/tmp}/warren-authorization.XXXXXX")
trap 'rabbitmq_stop; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
http=$(free_port)
rabbitmq_plugins=rabbitmq_management,rabbitmq_shovel_management,rabbitmq_federation_management \
    rabbitmq_config="management.tcp.ip = 127.0.0.1
management.tcp.port = $http" \
    rabbitmq_unmirrored=1 rabbitmq_start "$work" 1
"$python" "$tests/authorization/run.py" --record "$http" "${rabbitmq_ports[1]}"
