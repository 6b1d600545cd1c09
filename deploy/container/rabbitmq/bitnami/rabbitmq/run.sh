#!/bin/sh
# Bitnami's default command.
exec docker-entrypoint.sh rabbitmq-server "$@"
