//! An overview of the cluster: the sums of what its nodes report about themselves.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::Uri;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use warren_broker::process::descriptors;
use warren_catalog::State;
use warren_definitions::fields::{Field, Kind, optional};
use warren_http_client::model::{LocalQueue, QueueStats, Resources};
use warren_memory::{Budget, Purpose};
use warren_metrics::history::{Samples, Span};
use warren_metrics::node_metrics::{NodeMetrics, RETAINED};
use warren_metrics::{history, node_metrics};
use warren_service::PeerError;
use warren_service::{NodeStats, globals, node_name};
use warren_types::{Process, QueueId};

use crate::auth::User;
use crate::error::ApiResult;
use crate::handlers::queues::EXCLUDE_STREAMS;
use crate::handlers::stats::counted;
use crate::handlers::{clients, exchanges, queues, spans};
use crate::listing::Listing;
use crate::request::Query;
use crate::state::{Api, PreviousProcess};

/// The path at which a node reports on itself.
pub(crate) const LOCAL: &str = "/api/local/node";

/// The query parameter of responses with sums of ready messages.
pub(crate) const BACKLOG: &[Field] =
    &[optional(EXCLUDE_STREAMS, Kind::Flag, "do not count streams as queues, or their records as ready messages")];

/// A node's report on itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReport {
    /// Seconds since the process began.
    pub(crate) uptime: u64,
    /// The process id.
    pub(crate) process: u32,
    /// Nodes before 0.6.0 do not report it.
    pub(crate) previous_process: Option<PreviousProcess>,
    /// Milliseconds for which the process was kept from running. Nodes before 0.6.0 do not report it.
    pub(crate) paused: Option<u64>,
    /// The number of processors of the machine.
    pub(crate) processors: usize,
    /// Limits on open files, and on sockets of clients.
    pub(crate) most: [u64; 2],
    /// Memory and disk, with their limits.
    pub(crate) resources: Resources,
    /// The pools of its memory budget.
    pub(crate) memory_budget: Vec<PoolReport>,
    /// Open connections, channels and consumers.
    pub(crate) open: [u64; 3],
    /// Its metrics.
    pub(crate) figures: NodeMetrics,
    /// Where it listens: protocol, address, port.
    pub(crate) listeners: Vec<(String, String, u16)>,
    /// Samples of its metrics, if they were requested.
    pub(crate) samples: Samples,
    /// The same of processes that have ended, as it remembers them.
    pub(crate) ended: Vec<(Process, Samples)>,
}

/// One pool of a node's memory budget.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PoolReport {
    purpose: String,
    limit_bytes: usize,
    used_bytes: usize,
    waiters: usize,
}

impl PoolReport {
    fn of(budget: &Budget, purpose: Purpose) -> Self {
        let pool = budget.pool(purpose);
        Self {
            purpose: purpose.name().to_owned(),
            limit_bytes: pool.limit(),
            used_bytes: pool.used(),
            waiters: pool.waiters(),
        }
    }
}

pub(crate) async fn local(api: Api, uri: Uri) -> ApiResult<Json<NodeReport>> {
    let span = spans::parse(&Query::parse(uri.query()), "samples")?;
    Ok(Json(here(&api, span).await))
}

async fn here(api: &Api, span: Option<Span>) -> NodeReport {
    let numbers = api.cluster.stats();
    let statuses = api.metrics.sampler.fresh_or_cached(api.queues.statuses(), None, &[]).await;
    let values = node_metrics::measure(&numbers, &statuses, |id| node_metrics::is_stream(&*api.cluster, id));
    let figures = NodeMetrics { values, rates: api.metrics.sampler.node_rates() };
    let NodeStats { connections, channels, consumers, max_connections, resources, uptime, paused, .. } = numbers;
    let listeners = api.cluster.listeners().into_iter();
    let live = api.cluster.live();
    NodeReport {
        uptime: uptime.as_secs(),
        process: std::process::id(),
        previous_process: Some(api.control.previous_process()),
        paused: u64::try_from(paused.as_millis()).ok(),
        processors: std::thread::available_parallelism().map_or(1, usize::from),
        most: [descriptors::limit() as u64, max_connections],
        resources,
        memory_budget: Purpose::ALL.map(|purpose| PoolReport::of(api.cluster.memory(), purpose)).into(),
        open: [connections, channels, consumers],
        figures,
        listeners: listeners.map(|(protocol, at)| (protocol.to_owned(), at.ip().to_string(), at.port())).collect(),
        samples: span.map(|span| api.metrics.sampler.samples_of_node(span)).unwrap_or_default(),
        ended: span.map(|span| api.metrics.sampler.samples_of_others(span, &live)).unwrap_or_default(),
    }
}

/// The reports of nodes, by name; for a node that did not answer, the reason.
pub(crate) type Reports = BTreeMap<String, Result<NodeReport, PeerError>>;

/// The reports of all nodes.
pub(crate) async fn everywhere(api: &Api, user: &User, span: Option<Span>) -> Reports {
    let path = match span {
        Some(Span { age, incr }) => format!("{LOCAL}?samples_age={age}&samples_incr={incr}"),
        None => LOCAL.to_owned(),
    };
    let responses = api.peers.get_all(&user.authorization, &path, here(api, span)).await;
    let catalog = api.cluster.catalog();
    responses.into_iter().map(|(node, responses)| (node_name(&catalog, node), responses)).collect()
}

/// The version of RabbitMQ that the node presents to tools.
pub(crate) fn version(api: &Api) -> String {
    api.cluster.rabbitmq_version().to_owned()
}

/// The exchange types, as RabbitMQ's API shows them.
pub(crate) fn exchange_types() -> Value {
    let known = [
        ("direct", "AMQP direct exchange, as per the AMQP specification"),
        ("fanout", "AMQP fanout exchange, as per the AMQP specification"),
        ("headers", "AMQP headers exchange, as per the AMQP specification"),
        ("topic", "AMQP topic exchange, as per the AMQP specification"),
        ("x-consistent-hash", "Consistent hash exchange"),
        ("x-delayed-message", "Delayed message exchange"),
        ("x-jms-topic", "JMS selector exchange"),
        ("x-local-random", "Local random exchange"),
        ("x-message-deduplication", "Message deduplication exchange"),
        ("x-modulus-hash", "Modulus hash exchange"),
        ("x-random", "Random exchange"),
        ("x-recent-history", "Recent history exchange"),
    ];
    known.into_iter().map(|(name, says)| json!({"name": name, "description": says, "enabled": true})).collect()
}

/// `GET /api/overview`.
pub(crate) async fn show(user: User, api: Api, uri: Uri, list: Listing) -> ApiResult {
    let query = Query::parse(uri.query());
    let spans = (spans::parse(&query, "lengths")?, spans::parse(&query, "msg_rates")?);
    // Nodes keep samples for the whole cluster only.
    let (lengths_span, rates_span) = if user.is_monitor() { spans } else { (None, None) };
    let responses = everywhere(&api, &user, lengths_span.or(rates_span)).await;
    let mut sum = NodeMetrics::default();
    let mut open = [0; 3];
    for report in responses.values().flatten() {
        sum.add(&report.figures);
        open.iter_mut().zip(report.open).for_each(|(sum, count)| *sum += count);
    }
    let mut message_stats = Value::Object(sum.to_json(&node_metrics::messages()));
    let excludes_streams = query.flag(EXCLUDE_STREAMS);
    let ready = sum.of("messages_ready");
    let excluded = if excludes_streams { sum.of(RETAINED) } else { (0, 0.0) };
    let mut queue_totals =
        lengths((ready.0.saturating_sub(excluded.0), ready.1 - excluded.1), sum.of("messages_unacknowledged"));
    if !user.is_monitor() {
        let seen =
            per_vhost(&api, &user, excludes_streams).await.into_values().fold(OfQueues::default(), OfQueues::plus);
        let mut stats = NodeMetrics::default().to_json(&node_metrics::messages());
        stats.extend(seen.message_stats().as_object().cloned().unwrap_or_default());
        let (connections, channels) = clients::count(&api, &user).await;
        message_stats = stats.into();
        queue_totals = lengths(seen.lengths[0], seen.lengths[1]);
        open = [connections, channels, seen.consumers];
    }
    if let Some(span) = lengths_span {
        let mut samples = sampled(&responses, span);
        let retained = node_metrics::index_of(RETAINED);
        for values in samples.values_mut().filter(|values| excludes_streams && values.len() > retained) {
            values[0] = values[0].saturating_sub(values[retained]);
        }
        history::add_details(&mut queue_totals["messages_ready_details"], &samples, 0);
        history::add_details(&mut queue_totals["messages_unacknowledged_details"], &samples, 1);
        let whole = samples.iter().map(|(at, counts)| (*at, vec![counts.iter().take(2).sum()])).collect();
        history::add_details(&mut queue_totals["messages_details"], &whole, 0);
    }
    if let Some(span) = rates_span {
        // A report has the samples of one span.
        let samples = match lengths_span {
            Some(other) if other != span => sampled(&everywhere(&api, &user, rates_span).await, span),
            _ => sampled(&responses, span),
        };
        for name in node_metrics::messages() {
            history::add_details(&mut message_stats[format!("{name}_details")], &samples, node_metrics::index_of(name));
        }
    }
    let version = version(&api);
    let (exchanges, queues) = {
        let catalog = api.cluster.catalog();
        let seen = catalog.vhosts().filter(|(name, _)| user.sees(&catalog, name));
        seen.fold((0, 0usize), |(exchanges, queues), (_, vhost)| {
            (exchanges + vhost.exchanges.len(), queues + vhost.queues.len())
        })
    };
    let [connections, channels, consumers] = open;
    let mut overview = json!({
        "management_version": version, "rabbitmq_version": version, "product_name": "RabbitMQ", "product_version": version,
        "erlang_version": "26", "erlang_full_version": format!("none: this is Warren {}", env!("CARGO_PKG_VERSION")),
        "warren_version": env!("CARGO_PKG_VERSION"), "cluster_name": globals::cluster_name(&*api.cluster),
        "rates_mode": "basic", "sample_retention_policies": {"global": [600, 3600, 28800, 86400], "basic": [600, 3600], "detailed": [600]},
        "exchange_types": exchange_types(), "statistics_db_event_queue": 0, "disable_stats": false,
        "enable_queue_totals": false, "is_op_policy_updating_enabled": true, "release_series_support_status": "supported",
        "default_queue_type": "classic", "cluster_tags": api.settings.cluster_tags, "node_tags": api.settings.node_tags,
        "message_stats": message_stats, "churn_rates": sum.to_json(&node_metrics::CHURN),
        "queue_totals": queue_totals,
        "object_totals": {"connections": connections, "channels": channels, "consumers": consumers, "exchanges": exchanges, "queues": queues},
    });
    if excludes_streams {
        let (topics, partitions) = count_streams(&api.cluster.catalog(), &user);
        overview["object_totals"]["queues"] = queues.saturating_sub(partitions).into();
        overview["object_totals"]["streams"] = topics.into();
        overview["object_totals"]["stream_partitions"] = partitions.into();
    }
    let silent: Vec<Value> = responses
        .iter()
        .filter_map(|(node, responses)| Some(json!({"node": node, "reason": responses.as_ref().err()?.to_string()})))
        .collect();
    overview["unanswered"] = silent.into();
    if user.is_monitor() {
        overview["node"] = api.cluster.name().into();
        let listeners = responses.iter().filter_map(|(node, responses)| Some((node, responses.as_ref().ok()?)));
        let mut shown = Vec::new();
        let mut contexts = Vec::new();
        for (node, report) in listeners {
            for (protocol, address, port) in &report.listeners {
                let is_secure = protocol.ends_with("/ssl");
                shown.push(json!({
                    "node": node, "protocol": protocol, "ip_address": address, "port": port, "tls": is_secure, "socket_opts": {},
                }));
                if protocol == "http" {
                    contexts.push(json!({
                        "node": node, "description": "Warren Management", "path": "/", "ip": address,
                        "port": port.to_string(), "ssl_opts": [], "cowboy_opts": "",
                    }));
                }
            }
        }
        overview["listeners"] = shown.into();
        overview["contexts"] = contexts.into();
    }
    Ok(list.one(overview))
}

/// The numbers of topics and of their partitions in the virtual hosts that the user may see.
fn count_streams(catalog: &State, user: &User) -> (usize, usize) {
    let seen = catalog.vhosts().filter(|(name, _)| user.sees(catalog, name));
    seen.fold((0, 0), |(topics, partitions), (name, vhost)| {
        let streams = vhost.queues.values().filter(|id| catalog.queue(**id).is_some_and(|queue| queue.is_stream()));
        (topics + catalog.topic_names(name).len(), partitions + streams.count())
    })
}

/// The metrics of the whole cluster over time. Processes that have ended are remembered by the others.
fn sampled(responses: &Reports, span: Span) -> Samples {
    let live = || responses.values().flatten().map(|report| &report.samples);
    let until = history::complete_until(live(), span.incr);
    let mut ended: BTreeMap<Process, &Samples> = BTreeMap::new();
    for (process, samples) in responses.values().flatten().flat_map(|report| &report.ended) {
        let known = ended.entry(*process).or_insert(samples);
        if known.len() < samples.len() {
            *known = samples;
        }
    }
    let all: Vec<&Samples> = live().chain(ended.into_values()).collect();
    history::sum(&all, until, node_metrics::is_counter)
}

/// Numbers of ready and unacknowledged messages, each with its rate.
fn lengths(ready: (u64, f64), unacked: (u64, f64)) -> Value {
    let lengths =
        [("messages", ready.0 + unacked.0), ("messages_ready", ready.0), ("messages_unacknowledged", unacked.0)];
    counted(lengths, |_| vec![ready.1 + unacked.1, ready.1, unacked.1])
}

/// The sums of a virtual host's queues.
#[derive(Clone, Copy, Debug, Default)]
struct OfQueues {
    /// Ready and unacknowledged messages, and how fast these numbers change.
    lengths: [(u64, f64); 2],
    /// Messages published, delivered, delivered without acknowledgement, fetched, redelivered and acknowledged.
    counts: [(u64, f64); 6],
    consumers: u64,
    deferred: u64,
}

impl OfQueues {
    /// One queue. Publishes are counted at exchanges.
    fn of(queue: &LocalQueue) -> Self {
        let QueueStats { delivered, delivered_no_ack, got, redelivered, acked, .. } = &queue.stats;
        let [delivered, no_ack, got, redelivered, acked] =
            [delivered, delivered_no_ack, got, redelivered, acked].map(|it| (it.count, it.rate));
        Self {
            lengths: [(queue.ready, queue.growth[0]), (queue.unacked, queue.growth[1])],
            counts: [(0, 0.0), delivered, no_ack, got, redelivered, acked],
            consumers: queue.consumers.into(),
            deferred: queue.deferred,
        }
    }

    fn plus(mut self, other: Self) -> Self {
        let sums = self.lengths.iter_mut().chain(&mut self.counts);
        sums.zip(other.lengths.into_iter().chain(other.counts))
            .for_each(|(sum, it)| *sum = (sum.0 + it.0, sum.1 + it.1));
        Self { consumers: self.consumers + other.consumers, deferred: self.deferred + other.deferred, ..self }
    }

    fn message_stats(&self) -> Value {
        let [published, delivered, no_ack, got, redelivered, acked] = self.counts;
        let stats = [
            ("publish", published),
            ("deliver", delivered),
            ("deliver_no_ack", no_ack),
            ("get", got),
            ("deliver_get", (delivered.0 + no_ack.0 + got.0, delivered.1 + no_ack.1 + got.1)),
            ("redeliver", redelivered),
            ("ack", acked),
        ];
        counted(stats.map(|(name, it)| (name, it.0)), |_| stats.map(|(_, it)| it.1).to_vec())
    }
}

/// The sums of each virtual host that the user may see.
async fn per_vhost(api: &Api, user: &User, excludes_streams: bool) -> BTreeMap<String, OfQueues> {
    let led = queues::reports::ask_led(api, &user.authorization, None).await;
    let published = exchanges::published(api, user).await;
    let catalog = api.cluster.catalog();
    let mut sums = BTreeMap::new();
    for (vhost, _) in catalog.vhosts().filter(|(name, _)| user.sees(&catalog, name)) {
        let mut sum = OfQueues::default();
        sum.counts[0] = published.get(vhost).copied().unwrap_or_default();
        sums.insert(vhost.to_owned(), sum);
    }
    for (id, local) in led.values().flatten().flatten() {
        if let Some(queue) = catalog.queue(QueueId(*id))
            && let Some(sum) = sums.get_mut(&queue.vhost)
        {
            let mut one = OfQueues::of(local);
            if excludes_streams && queue.is_stream() {
                one.lengths[0] = (0, 0.0);
            }
            *sum = sum.plus(one);
        }
    }
    sums
}

/// Numbers and rates of messages in each virtual host that the user may see.
pub(crate) async fn vhosts(api: &Api, user: &User, excludes_streams: bool) -> BTreeMap<String, Map<String, Value>> {
    let row = |(vhost, sum): (String, OfQueues)| {
        let mut row = lengths(sum.lengths[0], sum.lengths[1]);
        row["messages_deferred"] = sum.deferred.into();
        row["message_stats"] = sum.message_stats();
        (vhost, if let Value::Object(row) = row { row } else { Map::new() })
    };
    per_vhost(api, user, excludes_streams).await.into_iter().map(row).collect()
}
