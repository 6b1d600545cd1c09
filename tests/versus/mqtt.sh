#!/bin/bash
# Benchmarks MQTT on Warren, RabbitMQ 4.2 and Mosquitto. Needs micromamba and Mosquitto.
# Usage: mqtt.sh WARREN [OPTIONS OF mqtt.py]
set -euo pipefail
WARREN=$(realpath "$1")
cd "$(dirname "$0")"
export WARREN PYTHONPATH=$PWD/../pika
ulimit -n "$(ulimit -Hn)"
exec "$(../pika/python.sh)" mqtt.py "${@:2}"
