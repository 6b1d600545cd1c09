#!/bin/sh
# Resets the node and joins again, while the node keeps its process.
set -eu
export RABBITMQ_PID_FILE=/var/lib/rabbitmq/node.pid
rabbitmqctl -n rabbit@rabbit-1 await_startup
docker-entrypoint.sh rabbitmq-server &
node=$!
trap 'kill $node; wait $node; exit $?' TERM
rabbitmqctl wait --timeout 60 "$RABBITMQ_PID_FILE"
for command in stop_app reset "join_cluster rabbit@rabbit-1" start_app; do
    # shellcheck disable=SC2086
    rabbitmqctl $command
done
echo "The script has joined"
wait $node
