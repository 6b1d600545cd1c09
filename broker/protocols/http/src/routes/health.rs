//! Health checks and metrics.

use warren_definitions::fields::{Field, Kind, optional};

use crate::auth::access::{ANY_USER, MANAGE, METRICS, OBSERVE, PEER_HEALTH, PUBLIC};
use crate::handlers::{about, cluster_checks, health, metrics, policy_file, stopping};
use crate::routes::operations::Operations;

const FOR_A_VHOST: &[Field] = &[optional("vhost", Kind::Text, "only queues of this virtual host")];

pub(super) fn add(operations: Operations) -> Operations {
    cluster_wide(operations)
        .get("/health", PUBLIC, "Whether the node serves clients", health::serving)
        .get("/health/live", PUBLIC, "Liveness probe", health::live)
        .get("/health/ready", PUBLIC, "Readiness probe", health::ready)
        .get("/health/stoppable", PUBLIC, "Whether the node can stop without waiting", stopping::stoppable)
        .get(stopping::LOCAL, PEER_HEALTH, "Internal: bypassed mirrors that are up to date", stopping::local)
        .get("/health/primary", PUBLIC, "Whether this node serves clients of a virtual host", policy_file::is_primary)
        .query(&[FOR_A_VHOST])
        .get("/metrics", METRICS, "Metrics in the Prometheus text format", metrics::show)
        .get("/metrics/per-object", METRICS, "RabbitMQ's metrics, with a sample per object", metrics::per_object)
        .get("/metrics/detailed", METRICS, "Selected families of RabbitMQ's per-object metrics", metrics::detailed)
        .query(&[metrics::DETAILED])
        .get("/api/health/checks/is-in-service", ANY_USER, "Whether the node serves clients", health::in_service)
        .get(
            "/api/health/checks/ready-to-serve-clients",
            ANY_USER,
            "Whether the node serves clients and is below its connection limit",
            health::accepting,
        )
        .get("/api/health/checks/alarms", ANY_USER, "Fails if any node has an alarm", health::alarms)
        .get("/api/health/checks/local-alarms", ANY_USER, "Fails if this node has an alarm", health::local_alarms)
        .get(
            "/api/health/checks/virtual-hosts",
            OBSERVE,
            "Whether all virtual hosts are running",
            health::virtual_hosts,
        )
        .get("/api/health/checks/port-listener/{port}", ANY_USER, "Whether the node listens on a port", health::port)
        .get(
            "/api/health/checks/protocol-listener/{protocol}",
            ANY_USER,
            "Whether the node has a listener for a protocol",
            health::protocol,
        )
        .get(
            "/api/health/checks/certificate-expiration/{within}/{unit}",
            ANY_USER,
            "Fails if a certificate expires within the period",
            health::certificates,
        )
        .get(
            "/api/health/checks/node-is-quorum-critical",
            OBSERVE,
            "Fails if stopping this node would cause an outage",
            stopping::critical,
        )
        .get(
            "/api/health/checks/node-is-mirror-sync-critical",
            OBSERVE,
            "Same as node-is-quorum-critical",
            stopping::critical,
        )
        .get(
            "/api/health/checks/below-node-connection-limit",
            ANY_USER,
            "Whether the node is below its connection limit",
            health::room,
        )
        .get(
            "/api/health/checks/metadata-store/initialized",
            ANY_USER,
            "Whether the node has loaded the catalog",
            health::in_service,
        )
        .get(
            "/api/health/checks/metadata-store/initialized/with-data",
            ANY_USER,
            "Whether the node has loaded the catalog",
            health::in_service,
        )
        .get("/api/healthchecks/node", ANY_USER, "Legacy check of alarms and availability", health::old)
        .get("/api/healthchecks/node/{node}", ANY_USER, "Legacy check of a named node", health::old_of)
        .get("/api/aliveness-test/{vhost}", MANAGE, "Publishes and consumes a test message", about::aliveness)
}

fn cluster_wide(operations: Operations) -> Operations {
    let paths = [
        "/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts",
        "/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}",
        "/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}",
        "/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}",
    ];
    let add = |operations: Operations, path| {
        operations.get(path, OBSERVE, "Fails if a quorum queue has no leader", cluster_checks::leaderless)
    };
    let size = "/api/health/checks/reached-target-cluster-size";
    paths.into_iter().fold(operations, add).get(
        size,
        PUBLIC,
        "Fails if the cluster is below its target size, or has none and a node is down",
        cluster_checks::complete,
    )
}
