#!/bin/sh
# Runs the container's command. If the container starts as root, RabbitMQ's commands run as the user rabbitmq.
set -eu

name=${1:?no command to run}
name=${name##*/}

# kolla-ansible passes no command, and expects the default of kolla's images.
if [ -n "${KOLLA_CONFIG_STRATEGY:-}" ] && [ "$*" = rabbitmq-server ]; then
    exec kolla_start
fi

if [ "$(id -u)" = 0 ] && [ "$name" != "${name#rabbitmq}" ]; then
    if [ "$name" = rabbitmq-server ]; then
        # A mounted directory often belongs to root. A failure is not fatal: files may be mounted
        # read-only, and the node reports any file that it cannot use.
        if mountpoint -q /bitnami || mountpoint -q /bitnami/rabbitmq; then
            install --directory --mode 755 /bitnami/rabbitmq /bitnami/rabbitmq/mnesia || true
        fi
        # The other paths are the volumes of Bitnami's image.
        for data in /var/lib/rabbitmq /bitnami/rabbitmq/mnesia /opt/bitnami/rabbitmq/.rabbitmq \
            /opt/bitnami/rabbitmq/var/lib/rabbitmq; do
            [ ! -d $data ] || find $data ! -user rabbitmq -exec chown --no-dereference rabbitmq:rabbitmq {} + || true
        done
    fi
    exec setpriv --reuid rabbitmq --regid rabbitmq --init-groups -- "$@"
fi

exec "$@"
