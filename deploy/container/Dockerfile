# The image of a Warren node. Build it from the repository's root:
#
#   docker build --tag warren --file deploy/container/Dockerfile .
#
# This compiles Warren and RocksDB, which needs 5 GB of memory and can take over half an hour on
# two cores. To reuse the binary from a Debian package (`make deb`) instead:
#
#   dpkg-deb --extract warren_*.deb /tmp/warren
#   docker build --tag warren --file deploy/container/Dockerfile --build-context program=/tmp/warren .

FROM rust:1.95-slim-bookworm AS build
WORKDIR /source
COPY deploy/prerequisites.sh deploy/
RUN deploy/prerequisites.sh build
COPY . .
ENV CARGO_TARGET_DIR=/root/.cache/target
RUN --mount=type=cache,target=/root/.cache --mount=type=cache,target=/usr/local/cargo/registry \
    deploy/cargo.sh build --release --locked --package warren \
    && install -D --strip "$CARGO_TARGET_DIR/release/warren" /program/usr/bin/warren \
    && mkdir -p /program/usr/share/doc/warren \
    && cp LICENSE /program/usr/share/doc/warren \
    && deploy/libraries.sh >/program/usr/share/doc/warren/libraries.txt

FROM scratch AS program
COPY --from=build /program /

FROM debian:bookworm-slim
COPY --from=program /usr /usr
# The UID is fixed because Kubernetes manifests and volume ownership refer to it.
RUN useradd --uid 5672 --user-group --create-home --home-dir /var/lib/warren --shell /usr/sbin/nologin warren
ENV WARREN_NODE__DATA=/var/lib/warren/data \
    WARREN_AMQP__LISTEN=0.0.0.0:5672 \
    WARREN_HTTP__LISTEN=0.0.0.0:15672
VOLUME /var/lib/warren
EXPOSE 5672 7100 7200 7200/udp 15672 15692
USER 5672:5672
# A node that is waiting for its peers counts as healthy, because a restart would not help.
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m CMD ["/bin/bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/15672 && printf 'GET /health/ready HTTP/1.0\\r\\n\\r\\n' >&3 && read -r _ status _ <&3 && [[ $status == 200 ]]"]
ENTRYPOINT ["/usr/bin/warren"]
CMD ["server"]
