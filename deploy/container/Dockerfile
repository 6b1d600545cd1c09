# The images of a Warren node. Build them from the repository's root:
#
#   docker build --tag warren --file deploy/container/Dockerfile .
#   docker build --tag warren-rabbitmq --target rabbitmq --file deploy/container/Dockerfile .
#
# The second image replaces RabbitMQ's image in an existing setup: see docs/getting-started/drop-in.md.
#
# The build compiles Warren and RocksDB, which needs 5 GB of memory and can take an hour on two cores.
# build.sh instead takes the program from a package or a binary, and uses only the stages from `base` on.

FROM rust:1.95-slim-bookworm AS build
WORKDIR /source
COPY deploy/prerequisites.sh deploy/
RUN deploy/prerequisites.sh build
COPY . .
ENV CARGO_TARGET_DIR=/root/.cache/target
# The context has no .git. For the commit in `warren --version`, pass --build-arg WARREN_COMMIT=$(git rev-parse --short=8 HEAD).
ARG WARREN_COMMIT
RUN --mount=type=cache,target=/root/.cache --mount=type=cache,target=/usr/local/cargo/registry \
    deploy/cargo.sh build --profile dist --locked --package warren \
    && deploy/cargo.sh build --profile dist --locked --package warren-relay \
    && install -D --strip --target-directory /program/usr/bin "$CARGO_TARGET_DIR/dist/warren" "$CARGO_TARGET_DIR/dist/warren-relay" \
    && mkdir -p /program/usr/share/doc/warren \
    && cp LICENSE /program/usr/share/doc/warren \
    && deploy/libraries.sh >/program/usr/share/doc/warren/libraries.txt

FROM scratch AS program
COPY --from=build /program /

FROM debian:bookworm-slim AS base
# The system's CA certificates verify OAuth providers, LDAP servers and the targets of links.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*

# Version 1 of rabbitmqadmin, which Testcontainers runs in the container. The command of that name adds the syntax of version 2.
FROM debian:bookworm-slim AS rabbitmqadmin
RUN apt-get update \
    && cd /tmp \
    && apt-get download rabbitmq-server \
    && dpkg-deb --extract rabbitmq-server_*.deb package \
    && install -D package/usr/bin/rabbitmqadmin /tool/usr/local/bin/rabbitmqadmin-v1 \
    && install -D --mode 644 package/usr/share/doc/rabbitmq-server/copyright /tool/usr/share/doc/rabbitmqadmin/copyright \
    && rm -rf package rabbitmq-server_*.deb /var/lib/apt/lists/*

# The user, paths, commands and defaults of RabbitMQ's management image.
FROM base AS rabbitmq
# The probes of Bitnami's chart use curl.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends curl python3 \
    && rm -rf /var/lib/apt/lists/*
# Mode 1777 lets a container run with any UID.
RUN groupadd --system --gid 999 rabbitmq \
    && useradd --system --uid 999 --gid rabbitmq --home-dir /var/lib/rabbitmq rabbitmq \
    && install --directory --owner rabbitmq --group rabbitmq --mode 1777 \
        /etc/rabbitmq /etc/rabbitmq/conf.d /var/lib/rabbitmq /var/log/rabbitmq \
    && mkdir -p /opt/rabbitmq/sbin \
    && install --directory --owner rabbitmq --group rabbitmq /opt/rabbitmq/plugins \
    && ln -s opt/rabbitmq/plugins /plugins \
    && for name in rabbitmq-server rabbitmqctl rabbitmq-diagnostics rabbitmq-plugins rabbitmq-queues \
        rabbitmq-streams rabbitmq-upgrade; do \
        ln -s /usr/bin/warren /opt/rabbitmq/sbin/$name && ln -s /usr/bin/warren /usr/sbin/$name || exit; \
    done
# Kolla's containers share a volume for logs, so its users have fixed IDs. Bitnami's chart copies the directory of plugins.
RUN groupadd --gid 42400 kolla \
    && groupadd --gid 42474 fluentd \
    && useradd --uid 42474 --gid fluentd --no-log-init --shell /usr/sbin/nologin fluentd \
    && usermod --append --groups kolla rabbitmq \
    && install --directory --group kolla --mode 2775 /var/log/kolla \
    && mkdir -p /opt/bitnami/rabbitmq/plugins
COPY deploy/container/rabbitmq/kolla /usr/local/bin
COPY deploy/container/rabbitmq/bitnami /opt/bitnami/scripts
COPY --from=rabbitmqadmin /tool/usr /usr
COPY --chmod=755 deploy/container/rabbitmq/rabbitmqadmin.py /usr/local/bin/rabbitmqadmin
COPY --chown=999:999 --chmod=644 deploy/container/rabbitmq/enabled_plugins /etc/rabbitmq/
COPY --chown=999:999 --chmod=644 deploy/container/rabbitmq/10-defaults.conf /etc/rabbitmq/conf.d/
COPY --chmod=755 deploy/container/rabbitmq/docker-entrypoint.sh /usr/local/bin/
COPY --from=program /usr /usr
# The program may have been built elsewhere, for example with a newer glibc.
RUN warren --version | grep '^warren ' || { echo "the program is not Warren, or does not run on this Debian release" >&2; exit 1; }
ENV PATH=/opt/rabbitmq/sbin:$PATH \
    RABBITMQ_HOME=/opt/rabbitmq \
    HOME=/var/lib/rabbitmq \
    LANG=C.UTF-8
VOLUME /var/lib/rabbitmq
EXPOSE 1883 5551 5552 5671 5672 7100 7200 7200/udp 8883 9092 9093 15671 15672 15673 15674 15675 15676 15677 15678 15691 15692 25672 61613 61614
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["rabbitmq-server"]

# The last stage is the default target.
FROM base AS warren
COPY --from=program /usr /usr
RUN warren --version | grep '^warren ' || { echo "the program is not Warren, or does not run on this Debian release" >&2; exit 1; }
# The UID is fixed because Kubernetes manifests and volume ownership refer to it.
# A volume or tmpfs on either directory inherits mode 1777, so that any UID works. The node closes its data to other users.
RUN useradd --uid 5672 --user-group --home-dir /var/lib/warren --shell /usr/sbin/nologin warren \
    && install --directory --owner warren --group warren --mode 1777 /var/lib/warren /var/lib/warren/data
# Unlike other variables, these yield to a configuration file. [::] accepts IPv4 too, and also works on a machine without IPv6.
ENV WARREN_DEFAULT_NODE__DATA=/var/lib/warren/data \
    WARREN_DEFAULT_AMQP__LISTEN=[::]:5672 \
    WARREN_DEFAULT_HTTP__LISTEN=[::]:15672
VOLUME /var/lib/warren
# The protocols other than AMQP are off until their addresses are set: see docs/getting-started/install.md.
EXPOSE 1883 5551 5552 5553 5554 5671 5672 7100 7200 7200/udp 8883 9092 9093 9094 9095 15672 15673 15674 15675 15676 15677 15678 15692 61613 61614
USER 5672:5672
# A node that is waiting for its peers counts as healthy, because a restart would not help.
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m CMD ["/usr/bin/warren", "health"]
ENTRYPOINT ["/usr/bin/warren"]
CMD ["server"]
