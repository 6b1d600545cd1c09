//! The same metrics with the names of RabbitMQ's Prometheus plugin, so that its dashboards and
//! existing alerts work: sums at `/metrics`, a sample for each object at `/metrics/per-object`, and
//! the requested families at `/metrics/detailed`. Metrics that only make sense for Erlang are left
//! out, and so are queues and channels beyond [`OBJECTS`].

use std::collections::BTreeSet;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType::{self, Counter, Gauge, Unknown};
use prometheus_client::registry::Registry;
use warren_broker::monitoring::counters::Counters;
use warren_broker::process::descriptors;
use warren_catalog::State;
use warren_client_layer::report::{ChannelReport, ConnectionReport};
use warren_service::{NodeStats, globals};
use warren_shard::step::QueueStatus;

use super::Labels;
use crate::Metrics;
use crate::sampler::COUNTERS;

/// How many objects of each kind have metrics of their own, the largest queues first.
const OBJECTS: usize = 10_000;

/// Which metrics a request asks for.
#[derive(Debug)]
pub enum Scope {
    /// Sums over all objects.
    Sums,
    /// All metrics, with a sample for each object.
    Objects,
    /// Like `Objects`, and Warren's own metrics.
    Everything,
    /// Like `Objects`, for these families only, and for queues in these virtual hosts only, if any are
    /// named.
    Families(BTreeSet<String>, BTreeSet<String>),
}

impl Scope {
    fn name(&self) -> &'static str {
        match self {
            Self::Sums => "aggregated",
            Self::Objects | Self::Everything => "per-object",
            Self::Families(..) => "detailed",
        }
    }

    /// Whether one of these families is requested. `-` stands for metrics without a family, which
    /// are never part of `/metrics/detailed`.
    fn wants(&self, families: &str) -> bool {
        match self {
            Self::Families(wanted, _) => families.split(' ').any(|family| wanted.contains(family)),
            _ => true,
        }
    }

    fn wants_vhost(&self, vhost: &str) -> bool {
        !matches!(self, Self::Families(_, vhosts) if !vhosts.is_empty() && !vhosts.contains(vhost))
    }

    fn has_objects(&self) -> bool {
        !matches!(self, Self::Sums)
    }
}

/// One metric with its samples.
#[derive(Debug)]
struct Metric {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Labels, f64)>,
}

impl Collector for Metric {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let mut metric = encoder.encode_descriptor(self.name, self.help, None, self.kind)?;
        for (labels, value) in &self.samples {
            let is_counter = matches!(self.kind, Counter);
            match (labels.is_empty(), is_counter) {
                (true, true) => metric.encode_counter::<NoLabelSet, _, f64>(value, None)?,
                (true, false) => metric.encode_gauge(value)?,
                (false, true) => metric.encode_family(labels)?.encode_counter::<NoLabelSet, _, f64>(value, None)?,
                (false, false) => metric.encode_family(labels)?.encode_gauge(value)?,
            }
        }
        Ok(())
    }
}

/// A metric of each object of a kind: its families, name, help and type, and how to get its value.
type Spec<T> = (&'static str, &'static str, &'static str, MetricType, fn(&T) -> u64);

/// Metrics of queues. All types have those of Raft, because every queue is a replicated log.
const QUEUES: [Spec<QueueStatus>; 17] = [
    ("queue_coarse_metrics", "queue_messages_ready", "Messages ready", Gauge, |it| it.ready),
    ("queue_coarse_metrics", "queue_messages_unacked", "Unacknowledged messages", Gauge, |it| it.unacked),
    ("queue_coarse_metrics", "queue_messages", "Ready and unacknowledged messages", Gauge, |it| it.ready + it.unacked),
    ("queue_consumer_count queue_metrics", "queue_consumers", "Consumers", Gauge, |it| it.consumers.into()),
    ("queue_metrics", "queue_messages_persistent", "Persistent messages (all)", Gauge, |it| it.ready + it.unacked),
    ("queue_metrics", "queue_messages_bytes", "Bytes of messages", Gauge, |it| it.bytes),
    ("queue_metrics", "queue_messages_persistent_bytes", "Bytes of persistent messages (all)", Gauge, |it| it.bytes),
    ("queue_metrics", "queue_messages_ready_bytes", "Bytes of ready messages", Gauge, ready_bytes),
    ("queue_metrics", "queue_messages_unacked_bytes", "Bytes of unacknowledged messages", Gauge, |it| {
        it.bytes - ready_bytes(it)
    }),
    ("queue_metrics", "queue_disk_writes", "Messages written to disk", Counter, |it| it.totals.published),
    ("ra_metrics", "raft_log_commit_index", "Last committed entry of the log", Gauge, |it| it.log.2),
    ("ra_metrics", "raft_log_last_applied_index", "Last applied log entry", Gauge, |it| it.log.2),
    ("ra_metrics", "raft_log_last_written_index", "Last entry on the leader's disk", Gauge, |it| it.log.1),
    ("ra_metrics", "raft_log_snapshot_index", "Last log entry covered by the checkpoint", Gauge, |it| it.checkpoint),
    // The names of the same metrics since RabbitMQ 4.2.
    ("ra_metrics", "raft_snapshot_index", "Alias of raft_log_snapshot_index", Gauge, |it| it.checkpoint),
    ("ra_metrics", "raft_commit_index", "Alias of raft_log_commit_index", Gauge, |it| it.log.2),
    ("ra_metrics", "raft_last_written_index", "Alias of raft_log_last_written_index", Gauge, |it| it.log.1),
];

/// The leader knows only the bytes of all messages: the share of the ready ones is an estimate.
fn ready_bytes(status: &QueueStatus) -> u64 {
    let messages = status.ready + status.unacked;
    if messages == 0 { 0 } else { (u128::from(status.bytes) * u128::from(status.ready) / u128::from(messages)) as u64 }
}

/// Counters of client activity: of each channel, or the sum of all channels since the node
/// started.
const CLIENTS: [Spec<Counters>; 11] = [
    ("channel_exchange_metrics", "channel_messages_published", "Messages published", Counter, |it| it.published),
    ("channel_exchange_metrics", "channel_messages_confirmed", "Publishes confirmed", Counter, |it| it.confirmed),
    (
        "channel_exchange_metrics",
        "channel_messages_unroutable_returned",
        "Unroutable messages returned",
        Counter,
        |it| it.returned,
    ),
    ("channel_exchange_metrics", "channel_messages_unroutable_dropped", "Unroutable messages dropped", Counter, |it| {
        it.dropped
    }),
    (
        "channel_queue_metrics",
        "channel_get_ack",
        "Messages fetched with basic.get, manual acknowledgement",
        Counter,
        |it| it.got - it.got_no_ack,
    ),
    (
        "channel_queue_metrics",
        "channel_get",
        "Messages fetched with basic.get, automatic acknowledgement",
        Counter,
        |it| it.got_no_ack,
    ),
    ("channel_queue_metrics", "channel_get_empty", "basic.get calls on an empty queue", Counter, |it| it.got_nothing),
    (
        "channel_queue_metrics",
        "channel_messages_delivered_ack",
        "Messages delivered, manual acknowledgement",
        Counter,
        |it| it.delivered - it.delivered_no_ack - it.got,
    ),
    (
        "channel_queue_metrics",
        "channel_messages_delivered",
        "Messages delivered, automatic acknowledgement",
        Counter,
        |it| it.delivered_no_ack,
    ),
    ("channel_queue_metrics", "channel_messages_redelivered", "Messages redelivered", Counter, |it| it.redelivered),
    ("channel_queue_metrics", "channel_messages_acked", "Messages acknowledged", Counter, |it| it.acked),
];

/// Metrics of the current state of each channel.
const CHANNELS: [Spec<ChannelReport>; 7] = [
    ("channel_metrics", "channel_consumers", "Consumers", Gauge, |it| it.consumers.len() as u64),
    ("channel_metrics", "channel_messages_unacked", "Unacknowledged messages", Gauge, |it| it.unacked),
    ("channel_metrics", "channel_messages_unconfirmed", "Unconfirmed publishes", Gauge, |it| it.unconfirmed),
    ("channel_metrics", "channel_messages_uncommitted", "Publishes in an uncommitted transaction", Gauge, |it| {
        it.uncommitted.0
    }),
    ("channel_metrics", "channel_acks_uncommitted", "Acknowledgements in an uncommitted transaction", Gauge, |it| {
        it.uncommitted.1
    }),
    ("channel_metrics", "consumer_prefetch", "Prefetch limit for each new consumer", Gauge, |it| it.prefetch.into()),
    ("channel_metrics", "channel_prefetch", "Prefetch limit of the channel", Gauge, |it| it.channel_prefetch.into()),
];

const CONNECTIONS: [Spec<ConnectionReport>; 3] = [
    ("connection_coarse_metrics", "connection_incoming_bytes", "Bytes received from the client", Counter, |it| {
        it.received
    }),
    ("connection_coarse_metrics", "connection_outgoing_bytes", "Bytes sent to the client", Counter, |it| it.sent),
    ("connection_metrics", "connection_channels", "Open channels", Gauge, |it| it.channels.len() as u64),
];

/// A counter with labels: its name and help, and how to get its value.
type Labelled<T> = (&'static str, &'static str, fn(&T) -> u64);

/// Counters of client activity, by protocol.
const PROTOCOLS: [Labelled<Counters>; 8] = [
    ("global_messages_received", "Messages published", |it| it.published),
    ("global_messages_received_confirm", "Messages published in confirm mode", |it| it.to_confirm),
    ("global_messages_confirmed", "Publishes confirmed", |it| it.confirmed),
    ("global_messages_routed", "Messages routed to queues, counted once per queue", |it| it.routed),
    ("global_messages_unroutable_returned", "Unroutable messages returned", |it| it.returned),
    ("global_messages_unroutable_dropped", "Unroutable messages dropped", |it| it.dropped),
    // Counted by channels, because queues cannot tell the two apart.
    ("global_messages_delivered_get_manual_ack", "Messages fetched with basic.get, manual acknowledgement", |it| {
        it.got - it.got_no_ack
    }),
    ("global_messages_delivered_get_auto_ack", "Messages fetched with basic.get, automatic acknowledgement", |it| {
        it.got_no_ack
    }),
];

/// Counters of queue activity, by queue type, from
/// [`Sampler::totals`](crate::sampler::Sampler::totals).
const TYPES: [Labelled<[u64; COUNTERS]>; 6] = [
    ("global_messages_delivered", "Messages delivered to consumers", |it| it[1].saturating_sub(it[4])),
    (
        "global_messages_delivered_consume_auto_ack",
        "Messages delivered to consumers, automatic acknowledgement",
        |it| it[3],
    ),
    ("global_messages_delivered_consume_manual_ack", "Messages delivered to consumers, manual acknowledgement", |it| {
        it[1].saturating_sub(it[3] + it[4])
    }),
    ("global_messages_get_empty", "basic.get calls on an empty queue", |it| it[5]),
    ("global_messages_redelivered", "Messages redelivered", |it| it[6]),
    ("global_messages_acknowledged", "Messages acknowledged", |it| it[7]),
];

const QUEUE_TYPES: [&str; 3] = ["rabbit_classic_queue", "rabbit_quorum_queue", "rabbit_stream_queue"];

/// Adds metrics to a registry.
struct Writer<'a> {
    registry: &'a mut Registry,
    scope: &'a Scope,
}

impl Writer<'_> {
    fn add(&mut self, name: &'static str, help: &'static str, kind: MetricType, samples: Vec<(Labels, f64)>) {
        if !samples.is_empty() {
            self.registry.register_collector(Box::new(Metric { name, help, kind, samples }));
        }
    }

    fn one(&mut self, families: &str, name: &'static str, help: &'static str, kind: MetricType, value: f64) {
        if self.scope.wants(families) {
            self.add(name, help, kind, vec![(Vec::new(), value)]);
        }
    }

    /// Adds metrics with a sample for each object, or with their sum.
    fn each<T>(&mut self, specs: &[Spec<T>], objects: &[(Labels, &T)]) {
        for (families, name, help, kind, value) in specs {
            if !self.scope.wants(families) {
                continue;
            }
            let samples = match self.scope.has_objects() {
                true => objects.iter().map(|(labels, it)| (labels.clone(), value(it) as f64)).collect(),
                false => vec![(Vec::new(), objects.iter().map(|(_, it)| value(it)).sum::<u64>() as f64)],
            };
            self.add(name, help, *kind, samples);
        }
    }
}

/// Registers RabbitMQ's metrics. `led` are the queues that this node leads.
pub(super) async fn all(registry: &mut Registry, service: &Metrics, scope: &Scope, led: &[&QueueStatus]) {
    let plain = registry.sub_registry_with_prefix("rabbitmq");
    identity(plain, service, scope);
    if let Scope::Families(..) = scope {
        cluster(plain, &service.cluster.catalog(), scope);
        register(registry.sub_registry_with_prefix("rabbitmq_detailed"), service, scope, led).await;
    } else {
        register(plain, service, scope, led).await;
    }
}

/// The node's version and identity, which every dashboard looks up first.
fn identity(registry: &mut Registry, service: &Metrics, scope: &Scope) {
    let mut metrics = Writer { registry, scope };
    let text = |name: &'static str, value: &str| (name, value.to_owned());
    let build = vec![
        text("rabbitmq_version", service.cluster.rabbitmq_version()),
        text("prometheus_plugin_version", service.cluster.rabbitmq_version()),
        text("prometheus_client_version", env!("CARGO_PKG_VERSION")),
        text("erlang_version", "none"),
    ];
    metrics.add("build_info", "The RabbitMQ version that this node is compatible with", Unknown, vec![(build, 1.0)]);
    let identity = vec![
        text("rabbitmq_node", service.cluster.name()),
        text("rabbitmq_cluster", &globals::cluster_name(&*service.cluster)),
        text("rabbitmq_cluster_permanent_id", &globals::cluster_id(&service.cluster.catalog())),
        text("rabbitmq_endpoint", scope.name()),
    ];
    metrics.add("identity_info", "Node and cluster identity", Unknown, vec![(identity, 1.0)]);
}

/// All metrics except those of the whole cluster. `led` are the queues that the node leads.
async fn register(registry: &mut Registry, service: &Metrics, scope: &Scope, led: &[&QueueStatus]) {
    let stats = service.cluster.stats();
    let mut metrics = Writer { registry, scope };
    node(&mut metrics, service, &stats);
    queues(&mut metrics, service, led);
    if scope.has_objects() {
        clients(&mut metrics, &service.registry.reports(&|_| true).await);
    } else {
        metrics.each(&CLIENTS, &[(Vec::new(), &stats.counters)]);
        // Each connection has to be asked, which is too much for very many.
        if stats.connections <= OBJECTS as u64 {
            sums_of_clients(&mut metrics, &service.registry.reports(&|_| true).await);
        } else {
            metrics.one("channel_metrics", "channel_consumers", "Consumers", Gauge, stats.consumers as f64);
        }
    }
    if matches!(scope, Scope::Families(..)) {
        return;
    }
    for (name, help, open) in [
        ("connections", "Open connections", stats.connections),
        ("channels", "Open channels", stats.channels),
        ("consumers", "Consumers on this node", stats.consumers),
        ("queues", "Queues led by this node", led.len() as u64),
    ] {
        metrics.one("-", name, help, Gauge, open as f64);
    }
    let by_protocol = |value: fn(&Counters) -> u64| {
        let sample =
            |(label, counters): (&&str, &Counters)| (vec![("protocol", (*label).to_owned())], value(counters) as f64);
        stats.protocols.iter().map(sample).collect()
    };
    for (name, help, value) in PROTOCOLS {
        metrics.add(name, help, Counter, by_protocol(value));
    }
    metrics.add("global_consumers", "Consumers", Gauge, by_protocol(Counters::open_consumers));
    metrics.add("global_publishers", "Channels that have published", Gauge, by_protocol(Counters::open_publishers));
    // Queues do not know the protocols of their consumers, and dashboards expect this label.
    let protocol = || vec![("protocol", "amqp091".to_owned())];
    let totals = service.sampler.totals();
    for (name, help, value) in TYPES {
        let by_type = QUEUE_TYPES.iter().zip(&totals).map(|(kind, totals)| {
            let labels = [protocol(), vec![("queue_type", (*kind).to_owned())]].concat();
            (labels, value(totals) as f64)
        });
        metrics.add(name, help, Counter, by_type.collect());
    }
}

fn node(metrics: &mut Writer<'_>, service: &Metrics, stats: &NodeStats) {
    let NodeStats { counters, resources, commits, .. } = stats;
    for (name, help, total) in [
        ("connections_opened", "Connections opened", counters.connections),
        ("connections_closed", "Connections closed", counters.connections_closed),
        ("channels_opened", "Channels opened", counters.channels),
        ("channels_closed", "Channels closed", counters.channels_closed),
        ("queues_declared", "Queues declared", counters.queues_declared),
        ("queues_created", "Queues created", counters.queues_created),
        ("queues_deleted", "Queues deleted", counters.queues_deleted),
    ] {
        metrics.one("connection_churn_metrics", name, help, Counter, total as f64);
    }
    let files = descriptors::open().unwrap_or_default() as u64;
    for (family, name, help, value) in [
        ("node_coarse_metrics", "process_open_fds", "Open files and sockets", files),
        ("node_coarse_metrics", "process_open_tcp_sockets", "Open client sockets", stats.connections),
        ("node_coarse_metrics", "process_resident_memory_bytes", "Resident memory", resources.memory_used),
        ("node_coarse_metrics", "disk_space_available_bytes", "Free disk space for data", resources.disk_free),
        ("node_metrics", "process_max_fds", "Open file limit", descriptors::limit() as u64),
        ("node_metrics", "process_max_tcp_sockets", "Client socket limit", stats.max_connections),
        ("node_metrics", "resident_memory_limit_bytes", "Memory high watermark", resources.memory_limit),
        (
            "node_metrics",
            "disk_space_available_limit_bytes",
            "Free disk space low watermark",
            resources.disk_free_limit,
        ),
        ("node_metrics", "erlang_uptime_seconds", "Node uptime", stats.uptime.as_secs()),
    ] {
        metrics.one(family, name, help, Gauge, value as f64);
    }
    let synced = commits.total as f64 / 1e6;
    metrics.one("node_persister_metrics", "io_sync_ops", "Number of fsync operations", Counter, commits.commits as f64);
    metrics.one(
        "node_persister_metrics",
        "io_sync_time_seconds",
        "Total time spent in fsync operations",
        Counter,
        synced,
    );
    let average = synced / commits.commits.max(1) as f64;
    for name in ["raft_entry_commit_latency_seconds", "raft_commit_latency_seconds"] {
        metrics.one("ra_metrics", name, "Average commit latency", Gauge, average);
    }
    if matches!(metrics.scope, Scope::Sums | Scope::Everything) {
        let here = service.cluster.nodes().into_iter().find(|node| node.name == service.cluster.name());
        let alarms = here.map(|node| node.alarms).unwrap_or_default();
        for (alarm, name, help) in [
            ("memory", "alarms_memory_used_watermark", "1 if the node has a memory alarm"),
            ("disk", "alarms_free_disk_space_watermark", "1 if the node has a disk alarm"),
            ("files", "alarms_file_descriptor_limit", "1 if the node has a file descriptor alarm"),
        ] {
            let is_raised = alarms.iter().any(|raised| raised.split(':').next() == Some(alarm));
            metrics.one("-", name, help, Unknown, f64::from(u8::from(is_raised)));
        }
    }
}

fn queues(metrics: &mut Writer<'_>, service: &Metrics, led: &[&QueueStatus]) {
    let scope = metrics.scope;
    let catalog = service.cluster.catalog();
    let labels = |status: &QueueStatus| -> Option<Labels> {
        catalog.queue(status.queue).filter(|queue| scope.wants_vhost(&queue.vhost))?;
        super::queue_labels(&catalog, status.queue)
    };
    let epoch = |status: &QueueStatus| catalog.queue(status.queue).map_or(0, |queue| queue.assignment.epoch.0);
    let leaders = "Leader epoch of queues";
    if !scope.has_objects() {
        metrics.one("-", "raft_term", leaders, Counter, led.iter().map(|status| epoch(status)).sum::<u64>() as f64);
        let all: Vec<(Labels, &QueueStatus)> = led.iter().map(|status| (Vec::new(), *status)).collect();
        metrics.each(&QUEUES, &all);
        let published = led.iter().map(|status| status.totals.published).sum::<u64>() as f64;
        return metrics.one("-", "queue_messages_published", "Messages published to queues", Counter, published);
    }
    let some: Vec<(Labels, &QueueStatus)> =
        led.iter().filter_map(|status| Some((labels(status)?, *status))).take(OBJECTS).collect();
    metrics.each(&QUEUES, &some);
    if scope.wants("ra_metrics") {
        let terms = some.iter().map(|(labels, status)| (labels.clone(), epoch(status) as f64)).collect();
        metrics.add("raft_term", leaders, Counter, terms);
    }
    if scope.wants("channel_queue_exchange_metrics") {
        let of = |(labels, status): &(Labels, &QueueStatus)| {
            let labels = labels
                .iter()
                .map(|(name, value)| (if *name == "vhost" { "queue_vhost" } else { *name }, value.clone()));
            (labels.collect(), status.totals.published as f64)
        };
        let taken = some.iter().map(of).collect();
        metrics.add(
            "queue_messages_published",
            "Messages published to the queue through all exchanges",
            Counter,
            taken,
        );
    }
}

fn sums_of_clients(metrics: &mut Writer<'_>, reports: &[ConnectionReport]) {
    for (family, name, help, kind, value) in CHANNELS {
        let channels = reports.iter().flat_map(|connection| &connection.channels);
        metrics.one(family, name, help, kind, channels.map(value).sum::<u64>() as f64);
    }
    for (family, name, help, kind, value) in CONNECTIONS {
        metrics.one(family, name, help, kind, reports.iter().map(value).sum::<u64>() as f64);
    }
}

fn clients(metrics: &mut Writer<'_>, reports: &[ConnectionReport]) {
    let named = |name: String| vec![("channel", name)];
    let mut connections = Vec::new();
    let mut channels = Vec::new();
    let mut channel_counters = Vec::new();
    for connection in reports.iter().take(OBJECTS) {
        for channel in connection.channels.iter().take(OBJECTS - channels.len()) {
            let labels = named(format!("{} ({})", connection.info.name, channel.number));
            channel_counters.push((labels.clone(), &channel.counters));
            channels.push((labels, channel));
        }
        connections.push((named(connection.info.name.clone()), connection));
    }
    metrics.each(&CHANNELS, &channels);
    metrics.each(&CLIENTS, &channel_counters);
    metrics.each(&CONNECTIONS, &connections);
}

/// Metrics from the catalog. Their names are the same at every endpoint.
fn cluster(registry: &mut Registry, catalog: &State, scope: &Scope) {
    let mut metrics = Writer { registry, scope };
    let vhosts = || catalog.vhosts().filter(|(name, _)| scope.wants_vhost(name));
    if scope.wants("vhost_status") {
        let runs = vhosts().map(|(name, _)| (vec![("vhost", name.to_owned())], 1.0)).collect();
        metrics.add("cluster_vhost_status", "1 if the virtual host is running", Gauge, runs);
    }
    let exchanges = || {
        vhosts().flat_map(|(vhost, known)| {
            known.exchanges.iter().take(OBJECTS).map(move |(name, exchange)| {
                let text = |name: &'static str, value: &str| (name, value.to_owned());
                (vhost, name, vec![text("vhost", vhost), text("exchange", name), text("type", exchange.kind.name())])
            })
        })
    };
    if scope.wants("exchange_names") {
        let names = exchanges().map(|(_, _, labels)| (labels, 1.0)).collect();
        metrics.add("cluster_exchange_name", "1 for each exchange", Gauge, names);
    }
    if scope.wants("exchange_bindings") {
        let mut counts = std::collections::BTreeMap::<(&str, &str), u64>::new();
        for (vhost, _) in vhosts() {
            catalog.bindings(vhost).for_each(|(source, _)| *counts.entry((vhost, source)).or_default() += 1);
        }
        let count = |vhost: &str, name: &str| counts.get(&(vhost, name)).copied().unwrap_or_default() as f64;
        let bound = exchanges().map(|(vhost, name, labels)| (labels, count(vhost, name))).collect();
        metrics.add("cluster_exchange_bindings", "Bindings with the exchange as their source", Gauge, bound);
    }
}
