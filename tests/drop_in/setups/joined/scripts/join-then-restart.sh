#!/bin/sh
# Joins with a temporary node in the background, which then makes way for the container's main process.
set -eu
docker-entrypoint.sh rabbitmq-server -detached
for command in stop_app "join_cluster rabbit@rabbit-1" shutdown; do
    # shellcheck disable=SC2086
    rabbitmqctl $command
done
echo "The script has joined"
exec docker-entrypoint.sh rabbitmq-server
