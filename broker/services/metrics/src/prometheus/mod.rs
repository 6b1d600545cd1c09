//! `/metrics`: the node's metrics, collected for each request, with Warren's names and, in
//! `rabbitmq.rs`, with RabbitMQ's.

mod archive;
mod backends;
mod backlogs;
mod balance;
mod consumer_groups;
mod exits;
mod groups;
mod incidents;
mod kafka;
mod memory;
mod mqtt;
mod pins;
mod quotas;
mod rabbitmq;
mod scrub;
mod tables;

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text::encode};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use warren_broker::monitoring::counters::Counters;
use warren_broker::process::descriptors;
use warren_catalog::State;
use warren_http_client::model::StandbyLag;
use warren_service::{NodeStats, node_name};
use warren_shard::step::{QueueStatus, Totals};
use warren_store::{COMMIT_BOUNDS, CommitStats};
use warren_types::QueueId;

pub use self::consumer_groups::GroupTopics;
pub use self::rabbitmq::Scope;
use crate::Metrics;

/// How many queues have metrics of their own, the largest first. The others only count in the sums,
/// so that a scrape of a node with very many queues stays small.
const QUEUES: usize = 1000;

type Labels = Vec<(&'static str, String)>;
type Gauges = Family<Labels, Gauge<i64, AtomicI64>>;
type Levels = Family<Labels, Gauge<f64, AtomicU64>>;
type CounterFamily = Family<Labels, Counter>;

impl Scope {
    /// Whether it includes Warren's own metrics.
    #[must_use]
    pub const fn has_own_metrics(&self) -> bool {
        matches!(self, Self::Sums | Self::Everything)
    }
}

impl Metrics {
    /// Renders metrics in the OpenMetrics text format. Warren's own metrics include `standby_lag` if this site is a
    /// standby, the state of the cluster's archive, and the lag of each of `group_topics` in the partitions
    /// that this node leads.
    ///
    /// # Errors
    /// A metric cannot be encoded.
    pub async fn render(
        &self,
        scope: &Scope,
        standby_lag: Option<StandbyLag>,
        archive_view: &warren_http_client::model::ArchiveView,
        group_topics: &GroupTopics,
    ) -> Result<String, std::fmt::Error> {
        let statuses = self.queues.statuses().await;
        let has_own = scope.has_own_metrics();
        if has_own {
            self.sampler.observe_if_stale(&*self.cluster, &statuses, Instant::now());
        }
        let mut registry = Registry::default();
        let led = largest(&statuses);
        rabbitmq::all(&mut registry, self, scope, &led).await;
        if has_own {
            let own = registry.sub_registry_with_prefix("warren");
            node(own, self);
            incidents::register(own, self.cluster.incidents());
            backends::register(own, &*self.cluster);
            balance::register(own, &*self.cluster).await;
            queues(own, self, &statuses, &led);
            exits::register(own, self, &led);
            backlogs::register(own, self, &led);
            groups::register(own, self, &led);
            tables::register(own, self, &led);
            pins::register(own, self, &led);
            kafka::register(own, &self.kafka);
            consumer_groups::register(own, self, &led, group_topics).await;
            if let Some(state) = &self.mqtt {
                mqtt::register(own, &state.statistics(), self.cluster.routing().subscribers().statistics());
            }
            if let Some(lag) = standby_lag {
                standby(own, lag);
            }
            if let Some(archiver) = &self.archiver {
                archive::register(own, &archiver.status(), archive_view, &led);
            }
            process(own);
        }
        let mut text = String::new();
        encode(&mut text, &registry)?;
        Ok(text)
    }
}

/// The queues that the node leads, those with the most ready messages first.
fn largest(statuses: &[QueueStatus]) -> Vec<&QueueStatus> {
    let mut led: Vec<&QueueStatus> = statuses.iter().filter(|status| status.leading).collect();
    led.sort_by(|a, b| b.ready.cmp(&a.ready).then(a.queue.cmp(&b.queue)));
    led
}

/// The labels of a queue's series. Each partition has its own, because different nodes report them.
fn queue_labels(catalog: &State, id: QueueId) -> Option<Labels> {
    let queue = catalog.queue(id)?;
    let partition = catalog.partition_number(id).map(|number| ("partition", number.to_string()));
    Some([("vhost", queue.vhost.clone()), ("queue", queue.name.clone())].into_iter().chain(partition).collect())
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: u64) {
    let gauge = Gauge::<i64, AtomicI64>::default();
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
    registry.register(name, help, gauge);
}

/// The standby lag of the queues that this node leads.
fn standby(registry: &mut Registry, lag: StandbyLag) {
    gauge(
        registry,
        "standby_lag_messages",
        "Messages at the active site that are not yet replicated to this standby",
        lag.messages,
    );
    gauge(
        registry,
        "standby_lag_acknowledgements",
        "Acknowledgements at the active site that are not yet replicated to this standby",
        lag.acknowledgements,
    );
    gauge(registry, "standby_lag_age_seconds", "Time since the two sites were last compared", lag.age / 1_000);
    gauge(registry, "standby_unknown_queues", "Queues that could not be compared in the last comparison", lag.unknown);
}

fn node(registry: &mut Registry, service: &Metrics) {
    let NodeStats {
        connections,
        channels,
        counters,
        lease_left,
        lease_extension,
        links_up,
        sync,
        scheduling_delay,
        round_trips,
        commits,
        resources,
        spilled,
        spooled,
        quotas,
        longest_turn,
        policy_file,
        certificates,
        scrub,
        ..
    } = service.cluster.stats();
    gauge(registry, "serving", "1 if the node serves clients", service.cluster.health().is_ok().into());
    gauge(registry, "connections", "Open client connections", connections);
    gauge(registry, "channels", "Open channels", channels);
    clients(registry, &counters);
    gauge(registry, "links_up", "Number of connected peer nodes", links_up);
    latencies(registry, sync, scheduling_delay, round_trips);
    let lease = Gauge::<f64, AtomicU64>::default();
    lease.set(lease_left as f64 / 1e6);
    registry.register_with_unit(
        "lease_left",
        "Time until the node's lease expires unless it is renewed",
        Unit::Seconds,
        lease,
    );
    let extension = Gauge::<f64, AtomicU64>::default();
    extension.set(lease_extension.as_secs_f64());
    registry.register_with_unit(
        "lease_extension",
        "Time by which leases are extended because the cluster is slow",
        Unit::Seconds,
        extension,
    );
    let turn = Gauge::<f64, AtomicU64>::default();
    turn.set(longest_turn.as_secs_f64());
    let help = "Longest turn of a shard in the last one to two minutes; the shard's other queues waited that long";
    registry.register_with_unit("shard_longest_turn", help, Unit::Seconds, turn);
    memory::register(registry, service.cluster.memory());
    quotas::register(registry, &quotas);
    registry.register_collector(Box::new(Commits(commits)));
    for (name, help, bytes) in [
        ("memory_used_bytes", "Resident memory, as measured for the memory alarm", resources.memory_used),
        ("memory_limit_bytes", "Resident memory above which publishers are blocked", resources.memory_limit),
        ("memory_spilled_bytes", "Per-message state of backlogs that has moved to disk", spilled),
        ("memory_spooled_bytes", "Output for slow clients that has moved to disk", spooled),
        ("disk_free_bytes", "Free space on the disk of the data directory", resources.disk_free),
        ("disk_free_limit_bytes", "Free space below which publishers are blocked", resources.disk_free_limit),
    ] {
        gauge(registry, name, help, bytes);
    }
    if let Some(stats) = scrub {
        scrub::register(registry, stats);
    }
    if let Some(in_force) = policy_file {
        gauge(
            registry,
            "policy_file_in_force",
            "1 if the node's policy file matches the policies in effect",
            in_force.into(),
        );
    }
    let expiries = Gauges::default();
    for certificate in certificates {
        let labels =
            vec![("protocol", certificate.protocol.to_owned()), ("file", certificate.file.display().to_string())];
        let seconds = certificate.time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs();
        expiries.get_or_create(&labels).set(i64::try_from(seconds).unwrap_or(i64::MAX));
    }
    let help = "Unix time at which the first certificate that a listener has loaded from a file expires";
    registry.register("certificate_expiry_timestamp_seconds", help, expiries);
    let alive = Gauges::default();
    let alarms = Gauges::default();
    let leader = Gauges::default();
    for row in service.cluster.nodes() {
        let label = vec![("node", row.name.clone())];
        alive.get_or_create(&label).set(row.alive.into());
        leader.get_or_create(&label).set((row.raft == "leader" && row.alive).into());
        for alarm in row.alarms {
            // Some alarms have details after their name.
            let alarm = alarm.split(':').next().unwrap_or_default().to_owned();
            alarms.get_or_create(&vec![("node", row.name.clone()), ("alarm", alarm)]).set(1);
        }
    }
    registry.register("node_alive", "1 if the node is up", alive);
    registry.register("node_leads_catalog", "1 if the node is the catalog leader", leader);
    registry.register(
        "node_alarm",
        "Active alarms: memory and disk block all publishers, max-lag delays confirms of its queues, others \
         block none",
        alarms,
    );
    let outage = service.cluster.outage().is_some();
    let (down, total, unclean) = {
        let catalog = service.cluster.catalog();
        let total = catalog.queues().len() as u64;
        // During an outage it is unknown who leads which queue.
        let down = if outage { total } else { catalog.down().len() as u64 };
        (down, total, catalog.unclean_takeovers())
    };
    gauge(registry, "cluster_queues", "Queues in the cluster", total);
    gauge(registry, "cluster_queues_down", "Unavailable queues in the cluster", down);
    registry.register(
        "cluster_unclean_takeovers",
        "Unclean takeovers, after which confirmed messages may be missing",
        ConstCounter::new(unclean),
    );
}

/// The measurements by which the cluster finds slow nodes.
fn latencies(
    registry: &mut Registry,
    sync: Option<Duration>,
    scheduling_delay: Duration,
    round_trips: Vec<(String, Duration)>,
) {
    let delay = Gauge::<f64, AtomicU64>::default();
    delay.set(scheduling_delay.as_secs_f64());
    registry.register_with_unit("scheduling_delay", "Recent recurring wait for a CPU", Unit::Seconds, delay);
    if let Some(sync) = sync {
        let gauge = Gauge::<f64, AtomicU64>::default();
        gauge.set(sync.as_secs_f64());
        registry.register_with_unit("disk_sync", "Recent duration of a small write and its sync", Unit::Seconds, gauge);
    }
    let gauges = Family::<Vec<(&str, String)>, Gauge<f64, AtomicU64>>::default();
    for (peer, time) in round_trips {
        gauges.get_or_create(&vec![("peer", peer)]).set(time.as_secs_f64());
    }
    registry.register_with_unit("peer_round_trip", "Recent round-trip time to another node", Unit::Seconds, gauges);
}

/// Counters of this node's clients, regardless of which nodes lead their queues.
fn clients(registry: &mut Registry, counters: &Counters) {
    for (name, help, total) in [
        ("connections_opened", "Client connections opened", counters.connections),
        ("connections_closed", "Client connections closed", counters.connections_closed),
        ("channels_opened", "Channels opened", counters.channels),
        ("channels_closed", "Channels closed", counters.channels_closed),
        ("consumers_created", "Consumers created by clients of this node", counters.consumers),
        ("client_messages_published", "Messages published by clients of this node", counters.published),
        ("client_messages_confirmed", "Publishes confirmed to clients of this node", counters.confirmed),
        ("client_messages_nacked", "Publishes nacked to clients of this node", counters.nacked),
        ("client_messages_returned", "Mandatory messages returned to clients of this node", counters.returned),
        ("client_messages_delivered", "Messages delivered to clients of this node", counters.delivered),
        (
            "client_messages_redelivered",
            "Messages delivered to clients of this node with the redelivered flag",
            counters.redelivered,
        ),
        ("client_messages_acked", "Messages acknowledged or rejected by clients of this node", counters.acked),
        ("client_messages_requeued", "Messages requeued by clients of this node", counters.requeued),
    ] {
        registry.register(name, help, ConstCounter::new(total));
    }
}

fn queues(registry: &mut Registry, service: &Metrics, statuses: &[QueueStatus], led: &[&QueueStatus]) {
    let copies = statuses.len() as u64;
    let damaged = statuses.iter().filter_map(|status| Some((status.queue, status.damage?)));
    // A copy that only lacks what had not reached the disk yet is not damaged (§5.7).
    let damaged: Vec<_> = damaged.filter(|(_, damage)| !damage.unsynced).collect();
    gauge(registry, "queue_copies", "Queue replicas on this node", copies);
    gauge(registry, "queue_copies_damaged", "Damaged queue replicas on this node", damaged.len() as u64);
    let retained = statuses.iter().filter(|status| status.is_retained).count() as u64;
    gauge(
        registry,
        "queue_copies_retained",
        "Replicas that have moved off this node and are still on its disk",
        retained,
    );
    gauge(registry, "queues_led", "Queues led by this node", led.len() as u64);
    let paused = led.iter().filter(|status| status.state.0 != "running").count();
    gauge(
        registry,
        "queues_led_not_running",
        "Queues led by this node that are not in the running state",
        paused as u64,
    );
    let sum = |of: fn(&QueueStatus) -> u64| led.iter().map(|status| of(status)).sum::<u64>();
    gauge(registry, "messages_ready", "Ready messages in queues led by this node", sum(|status| status.ready));
    gauge(
        registry,
        "messages_unacked",
        "Unacknowledged messages in queues led by this node",
        sum(|status| status.unacked),
    );
    gauge(registry, "messages_bytes", "Size of the messages in queues led by this node", sum(|status| status.bytes));
    let totals = service.sampler.totals();
    let [published, delivered, settled] = [0, 1, 2].map(|nth| totals.iter().map(|kind| kind[nth]).sum::<u64>());
    for (name, help, total) in [
        ("messages_published", "Messages committed to queues led by this node", published),
        ("messages_delivered", "Messages delivered by queues led by this node", delivered),
        ("messages_settled", "Messages permanently removed from queues led by this node", settled),
    ] {
        registry.register(name, help, ConstCounter::new(total));
    }
    let [ready, unacked, consumers, bytes, in_sync] = [(); 5].map(|()| Gauges::default());
    let [published, delivered, settled] = [(); 3].map(|()| CounterFamily::default());
    let rate = Levels::default();
    let [behind_messages, behind_bytes] = [(); 2].map(|()| Gauges::default());
    let behind_seconds = Levels::default();
    let damaged_entry = Gauges::default();
    let catalog = service.cluster.catalog();
    for (id, damage) in damaged.iter().take(QUEUES) {
        let Some(labels) = queue_labels(&catalog, *id) else { continue };
        damaged_entry.get_or_create(&labels).set(i64::try_from(damage.entry.0).unwrap_or(i64::MAX));
    }
    for status in led.iter().take(QUEUES) {
        let Some((queue, labels)) = catalog.queue(status.queue).zip(queue_labels(&catalog, status.queue)) else {
            continue;
        };
        for (node, lag) in &status.lags {
            let backup = node_name(&catalog, *node);
            let labels: Labels = labels.iter().cloned().chain([("backup", backup)]).collect();
            let count = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
            behind_messages.get_or_create(&labels).set(count(lag.messages));
            behind_bytes.get_or_create(&labels).set(count(lag.bytes));
            behind_seconds.get_or_create(&labels).set(lag.micros as f64 / 1e6);
        }
        for (family, value) in [
            (&ready, status.ready),
            (&unacked, status.unacked),
            (&consumers, status.consumers.into()),
            (&bytes, status.bytes),
            (&in_sync, queue.assignment.isr.len() as u64),
        ] {
            family.get_or_create(&labels).set(i64::try_from(value).unwrap_or(i64::MAX));
        }
        let Totals { published: taken, delivered: given, settled: gone, .. } = status.totals;
        let totals = [(&published, taken), (&delivered, given), (&settled, gone)];
        for (family, total) in totals {
            family.get_or_create(&labels).inner().store(total, Ordering::Relaxed);
        }
        rate.get_or_create(&labels).set(service.sampler.rates(status.queue).publish);
    }
    let help = "First unreadable log entry of the queue's replica on this node, if any; 0 means the checkpoint";
    registry.register("queue_damaged_entry", help, damaged_entry);
    registry.register("queue_messages_ready", "Messages ready in the queue", ready);
    registry.register("queue_messages_unacked", "Unacknowledged messages in the queue", unacked);
    registry.register("queue_consumers", "Consumers of the queue on all nodes", consumers);
    registry.register("queue_bytes", "Size of the messages in the queue", bytes);
    registry.register("queue_in_sync", "In-sync replicas of the queue, including the leader", in_sync);
    for (name, help, family) in [
        ("queue_messages_published", "Messages committed to the queue since the last leader change", published),
        ("queue_messages_delivered", "Messages delivered since the last leader change", delivered),
        ("queue_messages_settled", "Messages permanently removed since the last leader change", settled),
    ] {
        registry.register(name, help, family);
    }
    registry.register(
        "queue_backup_lag_messages",
        "Confirmed messages not yet replicated to an asynchronous backup",
        behind_messages,
    );
    registry.register(
        "queue_backup_lag_bytes",
        "Confirmed log bytes not yet replicated to an asynchronous backup",
        behind_bytes,
    );
    let help = "Age of the oldest confirmed message not yet replicated to an asynchronous backup";
    registry.register_with_unit("queue_backup_lag", help, Unit::Seconds, behind_seconds);
    registry.register("queue_publish_rate", "Messages published to the queue per second", rate);
}

fn process(registry: &mut Registry) {
    if let Some(bytes) = resident_bytes() {
        gauge(registry, "process_resident_memory_bytes", "Resident memory of the node's process", bytes);
    }
    if let Some(files) = descriptors::open() {
        gauge(registry, "process_open_files", "Open files and sockets of the node's process", files as u64);
    }
    let limit = descriptors::limit() as u64;
    gauge(registry, "process_open_files_limit", "Open file limit of the node's process", limit);
}

/// Resident memory of this process, if the system reports it.
fn resident_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes * 1024)
}

/// The histogram of group commits, counted by the store's own thread.
#[derive(Debug)]
struct Commits(CommitStats);

impl Collector for Commits {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut metric = encoder.encode_descriptor(
            "commit",
            "Duration of a group commit, including its fsync",
            Some(&Unit::Seconds),
            MetricType::Histogram,
        )?;
        let seconds = |micros: u64| micros as f64 / 1e6;
        let bounds = COMMIT_BOUNDS.iter().map(|bound| seconds(*bound)).chain([f64::INFINITY]);
        // The encoder makes them cumulative.
        let buckets: Vec<(f64, u64)> = bounds.zip(self.0.by_time).collect();
        let count = self.0.by_time.iter().sum();
        metric.encode_histogram::<Labels>(seconds(self.0.total), count, &buckets, None)
    }
}
