# Debian's RabbitMQ with the conventions of the official image. `in_namespaces.sh --rabbitmq` checks the setups on it.
FROM debian:bookworm-slim
RUN groupadd --system --gid 999 rabbitmq \
    && useradd --system --uid 999 --gid rabbitmq --home-dir /var/lib/rabbitmq rabbitmq \
    && printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d \
    && apt-get update \
    && apt-get install --yes --no-install-recommends rabbitmq-server \
    && rm -rf /var/lib/rabbitmq /etc/rabbitmq \
    && install --directory --owner rabbitmq --group rabbitmq --mode 1777 \
        /etc/rabbitmq /etc/rabbitmq/conf.d /var/lib/rabbitmq /var/log/rabbitmq
# A health check that runs as root before the node has started would create a cookie that the node cannot read.
RUN for name in rabbitmqctl rabbitmq-diagnostics; do \
        printf '#!/bin/sh\nexec docker-entrypoint.sh /usr/lib/rabbitmq/bin/%s "$@"\n' $name | install /dev/stdin /usr/local/sbin/$name; \
    done
COPY --chown=999:999 --chmod=644 deploy/container/rabbitmq/enabled_plugins /etc/rabbitmq/
COPY --chown=999:999 --chmod=644 deploy/container/rabbitmq/10-defaults.conf /etc/rabbitmq/conf.d/
COPY --chmod=755 deploy/container/rabbitmq/docker-entrypoint.sh /usr/local/bin/
ENV PATH=/usr/local/sbin:/usr/lib/rabbitmq/bin:$PATH \
    HOME=/var/lib/rabbitmq \
    LANG=C.UTF-8
# This version always writes a log file, even with a read-only root.
VOLUME /var/lib/rabbitmq /var/log/rabbitmq
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["rabbitmq-server"]
