#!/bin/sh
# Runs the container's command. If the container starts as root, RabbitMQ's commands run as the user rabbitmq.
set -eu

# The kernel delivers only handled signals to a container's first process.
trap 'exit 0' TERM INT

# As in other images, options without a command are meant for the server.
case ${1:--} in
-*) set -- rabbitmq-server "$@" ;;
esac
name=${1##*/}

# kolla-ansible passes no command, and expects the default of kolla's images.
if [ -n "${KOLLA_CONFIG_STRATEGY:-}" ] && [ "$*" = rabbitmq-server ]; then
    exec kolla_start
fi

if [ "$(id -u)" = 0 ] && [ "$name" != "${name#rabbitmq}" ]; then
    if [ "$name" = rabbitmq-server ]; then
        # A refused volume must keep its owners, or its previous image could not use it any more.
        "$@" --check >/dev/null
        # A mounted directory often belongs to root. A failure is not fatal: files may be mounted
        # read-only, and the node reports any file that it cannot use.
        if mountpoint -q /bitnami || mountpoint -q /bitnami/rabbitmq; then
            install --directory --mode 755 /bitnami/rabbitmq /bitnami/rabbitmq/mnesia || true
        fi
        # The other paths are the volumes of Bitnami's image.
        for data in /var/lib/rabbitmq /bitnami/rabbitmq/mnesia /opt/bitnami/rabbitmq/.rabbitmq \
            /opt/bitnami/rabbitmq/var/lib/rabbitmq; do
            # RabbitMQ's data may be on a volume that the node does not use.
            [ ! -d $data ] || find $data -type d -name '*@*' -exec test -d {}/msg_stores \; -prune \
                -o ! -user rabbitmq -exec chown --no-dereference rabbitmq:rabbitmq {} + || true
        done
    fi
    exec setpriv --reuid rabbitmq --regid rabbitmq --init-groups -- "$@"
fi

exec "$@"
