//! Reads the counters of the queues that this node leads, and of its clients, every few seconds,
//! for rates, totals and samples.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use warren_catalog::balance::{Weight, Weights};
use warren_http_client::model::{Backlog, Count, QueueStats, Rates};
use warren_membership::Membership;
use warren_policy::QueueType;
use warren_replication::exit::{Exit, Exits};
use warren_service::{Cluster, Queues};
use warren_shard::step::{QueueStatus, Totals};
use warren_types::{Process, QueueId};

use crate::backlog::{Activity, Progress};
use crate::history::{self, Samples, Series, Span};
use crate::node_metrics::{self, NodeMetrics};

/// The time between two readings, over which rates are measured.
const PERIOD: Duration = Duration::from_secs(history::PERIOD);

/// How long queues may take to report their status before the last reading is used instead.
const STATUS_TIMEOUT: Duration = Duration::from_millis(10);

/// The maximum number of led queues with samples; the most recently active are kept. The same number of mirrors is
/// sampled, so that a queue's history survives a failover.
const MAX_SAMPLED_QUEUES: usize = 500;

/// How many processes that have ended are remembered, and for how many seconds.
const MAX_PROCESSES: usize = 32;
const RETENTION: u64 = 86_400;

/// How many messages went into an exchange and out of it, and the rates of both.
type Traffic = ([u64; 2], [f64; 2]);

/// A time in seconds since 1970, and the node's metrics at that time.
type NodeSample = (u64, Vec<u64>);

/// The number of counters of a queue, in the order of [`Totals`]' fields.
pub(crate) const COUNTERS: usize = 8;

/// The number of queue types, in the order of [`QueueType`]'s variants.
const TYPES: usize = 3;

fn type_of(cluster: &dyn Cluster, queue: QueueId) -> QueueType {
    cluster.catalog().queue(queue).map(|queue| queue.kind()).unwrap_or_default()
}

fn counters(totals: &Totals) -> [u64; COUNTERS] {
    let Totals { published, delivered, settled, delivered_no_ack, got, got_nothing, redelivered, exits, .. } = *totals;
    [published, delivered, settled, delivered_no_ack, got, got_nothing, redelivered, exits[Exit::Acknowledged]]
}

/// The counters at the last reading, and samples of them.
#[derive(Default)]
pub struct Sampler {
    readings: Mutex<Readings>,
    /// The status of the copies on this node at the last reading, sorted by queue. Empty mirrors are left out.
    last: Mutex<Option<Arc<Vec<QueueStatus>>>>,
}

#[derive(Default)]
struct Readings {
    at: Option<Instant>,
    queues: BTreeMap<QueueId, Reading>,
    /// How often samples were taken.
    sampled: u64,
    /// Totals of all queues of each type since this process started. They never fall.
    totals: [[u64; COUNTERS]; TYPES],
    exits: Exits,
    /// For each replica with messages in its past: the sum of its counters, and `sampled` when that last changed.
    activity: BTreeMap<QueueId, (u64, u64)>,
    /// The messages that each other site has taken from a shared queue, and their rate.
    sites: BTreeMap<(QueueId, String), (u64, f64)>,
    /// Samples of busy queues: ready and unacknowledged messages, then the counters.
    series: BTreeMap<QueueId, Series>,
    /// The node's metrics at the last reading, and samples of them.
    metrics: NodeMetrics,
    node: Option<Series>,
    /// Samples of the other nodes' metrics, so that they are known after the end of a process.
    others: BTreeMap<Process, Series>,
    /// The traffic of each exchange, by its vhost and name.
    exchanges: BTreeMap<(String, String), Traffic>,
}

/// A queue at the last reading.
#[derive(Clone, Copy, Default)]
struct Reading {
    /// Its counters, and their rates.
    totals: [u64; COUNTERS],
    rates: [f64; COUNTERS],
    exits: Exits,
    /// Ready and unacknowledged messages, and how fast these numbers change.
    lengths: [u64; 2],
    growth: [f64; 2],
    progress: Progress,
}

/// This node's increment of a counter since its last reading. Other leaders counted the `inherited` part. A
/// counter is below its last reading only if it has restarted.
fn increase(now: u64, last: u64, inherited: u64) -> u64 {
    now.saturating_sub(if last <= now { last.max(inherited) } else { inherited })
}

impl Sampler {
    /// Takes samples until the task is dropped. Nodes gossip their samples, so that a node's history
    /// outlives its process.
    pub(crate) async fn run(&self, cluster: &dyn Cluster, queues: &dyn Queues, membership: &Membership) {
        let mut ticks = tokio::time::interval(PERIOD);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut previous = None;
        loop {
            ticks.tick().await;
            let (read, sample) = self.collect(cluster, queues, previous).await;
            previous = Some(read);
            // Serializing numbers cannot fail.
            membership.set_metrics(serde_json::to_string(&sample).unwrap_or_default());
            membership.set_weights(self.weights());
            for (process, sample) in membership.metrics_elsewhere().await {
                if let Ok((at, values)) = serde_json::from_str::<NodeSample>(&sample) {
                    self.remember(process, at, &values);
                }
            }
        }
    }

    /// The size and traffic of the queues that were led here at the last reading.
    fn weights(&self) -> Weights {
        let last = self.last_statuses();
        let weigh = |status: &QueueStatus| {
            let Rates { publish, deliver, .. } = self.rates(status.queue);
            // A move copies only the local entries.
            let bytes = status.archive.map_or(status.bytes, |archive| status.bytes.min(archive.local_bytes));
            (status.queue, Weight { bytes, rate: (publish + deliver).round() as u64 })
        };
        Weights::summarize(last.iter().filter(|status| status.leading).map(weigh).collect())
    }

    /// Takes one sample, and returns it with the time of the reading. Rates are measured since `previous`.
    pub(crate) async fn collect(
        &self,
        cluster: &dyn Cluster,
        queues: &dyn Queues,
        previous: Option<Instant>,
    ) -> (Instant, NodeSample) {
        let mut statuses = queues.statuses().await;
        let at = now();
        let read = Instant::now();
        let values = node_metrics::measure(&cluster.stats(), &statuses, |id| node_metrics::is_stream(cluster, id));
        let exchanges = {
            let stats = cluster.exchange_stats();
            let catalog = cluster.catalog();
            stats.sums(|vhost, name| catalog.exchange(vhost, name).is_ok())
        };
        self.observe(cluster, &statuses, read);
        self.compare(&values, exchanges, previous.map_or(0.0, |previous| read.duration_since(previous).as_secs_f64()));
        self.sample(&statuses, &values, at);
        statuses.retain(|status| status.leading || status.ready > 0);
        statuses.shrink_to_fit();
        *self.last.lock() = Some(Arc::new(statuses));
        (read, (at, values))
    }

    /// Records the counters of all queues that are led here.
    fn observe(&self, cluster: &dyn Cluster, statuses: &[QueueStatus], now: Instant) {
        // The catalog is locked before any other lock, never after one.
        let led = statuses.iter().filter(|status| status.leading);
        let led: Vec<_> = led.map(|status| (status, type_of(cluster, status.queue))).collect();
        let mut readings = self.readings.lock();
        let seconds = readings.at.map_or(0.0, |at| now.duration_since(at).as_secs_f64());
        let mut queues = BTreeMap::new();
        let sites_before = std::mem::take(&mut readings.sites);
        for (status, kind) in led {
            let totals = counters(&status.totals);
            let lengths = [status.ready, status.unacked];
            let before = readings.queues.get(&status.queue).copied();
            let inherited = counters(&status.inherited);
            let last = before.unwrap_or_default().totals;
            let fresh: [u64; COUNTERS] = std::array::from_fn(|nth| increase(totals[nth], last[nth], inherited[nth]));
            let rate = |change: f64| if before.is_some() && seconds > 0.0 { change / seconds } else { 0.0 };
            let is_first = before.is_none();
            let before = before.unwrap_or_default();
            let exits = status.totals.exits;
            let fresh_exits = |exit: Exit| increase(exits[exit], before.exits[exit], status.inherited.exits[exit]);
            for (exit, _) in exits.taken() {
                readings.exits[exit] += fresh_exits(exit);
            }
            let dropped = fresh_exits(Exit::Expired) + fresh_exits(Exit::MaxLength);
            readings.totals[kind as usize].iter_mut().zip(fresh).for_each(|(total, fresh)| *total += fresh);
            for site in &status.sites {
                let key = (status.queue, site.site.clone());
                let moved = increase(site.moved, sites_before.get(&key).map_or(0, |(moved, _)| *moved), 0);
                readings.sites.insert(key, (site.moved, rate(moved as f64)));
            }
            let rates = fresh.map(|count| rate(count as f64));
            let growth: [f64; 2] = std::array::from_fn(|nth| rate(lengths[nth] as f64 - before.lengths[nth] as f64));
            let [_, delivered, settled, _, got, got_nothing, redelivered, acked] = fresh;
            let polled = got + got_nothing;
            let sum = growth[0] + growth[1];
            let activity = Activity { seconds, delivered, settled, acked, redelivered, polled, dropped, growth: sum };
            let progress = before.progress.after(&status.backlog, (!is_first).then_some(activity));
            queues.insert(status.queue, Reading { totals, rates, exits, lengths, growth, progress });
        }
        readings.queues = queues;
        readings.at = Some(now);
    }

    /// Returns the statuses of `now`, or those of the last reading if the queues are too busy to answer within a few
    /// milliseconds. `only` are the queues that were asked for. The reading is used only if this node already led all
    /// queues of `led` then, because the others would appear to be unavailable. A request for a single queue, with any
    /// number of partitions, always waits, because its answer must reflect a command that has just completed.
    pub async fn fresh_or_cached(
        &self,
        now: impl Future<Output = Vec<QueueStatus>>,
        only: Option<&[QueueId]>,
        led: &[QueueId],
    ) -> Vec<QueueStatus> {
        let is_one_queue = |ids: &[QueueId]| ids.windows(2).all(|pair| pair[0].base() == pair[1].base());
        if only.is_some_and(is_one_queue) {
            return now.await;
        }
        let mut now = std::pin::pin!(now);
        if let Ok(statuses) = tokio::time::timeout(STATUS_TIMEOUT, &mut now).await {
            return statuses;
        }
        let Some(last) = self.last.lock().clone() else { return now.await };
        let find = |queue: &QueueId| last.get(last.binary_search_by_key(queue, |status| status.queue).ok()?);
        if !led.iter().all(|queue| find(queue).is_some_and(|status| status.leading)) {
            return now.await;
        }
        only.map_or_else(|| last.to_vec(), |only| only.iter().filter_map(find).cloned().collect())
    }

    /// Like [`Sampler::observe`], unless the last reading is recent.
    pub(crate) fn observe_if_stale(&self, cluster: &dyn Cluster, statuses: &[QueueStatus], now: Instant) {
        let fresh = self.readings.lock().at.is_some_and(|at| now.duration_since(at) < PERIOD / 5);
        if !fresh {
            self.observe(cluster, statuses, now);
        }
    }

    /// Takes samples of busy queues, and of the node's metrics.
    fn sample(&self, statuses: &[QueueStatus], metrics: &[u64], at: u64) {
        let mut readings = self.readings.lock();
        let Readings { activity, sampled, series, node, .. } = &mut *readings;
        *sampled += 1;
        let last_change = |status: &QueueStatus| {
            let sum = counters(&status.totals).into_iter().fold(0, u64::wrapping_add);
            let unchanged = activity.get(&status.queue).filter(|(before, _)| *before == sum);
            (sum > 0).then(|| (status.queue, unchanged.copied().unwrap_or((sum, *sampled))))
        };
        *activity = statuses.iter().filter_map(last_change).collect();
        let of_role = |is_leading: bool| {
            let replicas = statuses.iter().filter(|status| status.leading == is_leading);
            latest(replicas.filter_map(|status| Some((status.queue, activity.get(&status.queue)?.1))), series)
        };
        let wanted = &of_role(true) | &of_role(false);
        series.retain(|queue, _| wanted.contains(queue));
        for status in statuses.iter().filter(|status| wanted.contains(&status.queue)) {
            let counters = counters(&status.totals);
            let series = series.entry(status.queue).or_insert_with(Series::short);
            series.take(at, &[&[status.ready, status.unacked], &counters[..]].concat());
        }
        node.get_or_insert_with(Series::long).take(at, metrics);
    }

    /// Keeps a sample that another process has taken of itself.
    fn remember(&self, process: Process, at: u64, metrics: &[u64]) {
        let others = &mut self.readings.lock().others;
        let series = others.entry(process).or_insert_with(Series::long);
        if series.last().is_none_or(|last| last < at) {
            series.take(at, metrics);
        }
        others.retain(|_, series| series.last().is_some_and(|last| last + RETENTION > at));
        if others.len() > MAX_PROCESSES {
            let oldest = others.iter().min_by_key(|(_, series)| series.last()).map(|(process, _)| *process);
            oldest.map(|process| others.remove(&process));
        }
    }

    /// Measures how fast the node's metrics and the exchanges' counters change.
    fn compare(&self, metrics: &[u64], exchanges: Vec<(String, String, u64, u64)>, seconds: f64) {
        let mut readings = self.readings.lock();
        let rate = |now: u64, before: u64| if seconds > 0.0 { (now as f64 - before as f64) / seconds } else { 0.0 };
        let before = std::mem::take(&mut readings.metrics.values);
        let rates = metrics.iter().enumerate().map(|(nth, now)| {
            let rate = before.get(nth).map_or(0.0, |before| rate(*now, *before));
            if node_metrics::is_counter(nth) { rate.max(0.0) } else { rate }
        });
        readings.metrics = NodeMetrics { rates: rates.collect(), values: metrics.to_vec() };
        let before = std::mem::take(&mut readings.exchanges);
        let compared = exchanges.into_iter().map(|(vhost, name, published, routed)| {
            let key = (vhost, name);
            let now = [published, routed];
            // Counters start at zero, so the whole value of a new one is growth.
            let was = before.get(&key).map_or([0; 2], |(was, _)| *was);
            let rates = std::array::from_fn(|nth| rate(now[nth], was[nth]).max(0.0));
            (key, (now, rates))
        });
        readings.exchanges = compared.collect();
    }

    fn reading(&self, queue: QueueId) -> Reading {
        self.readings.lock().queues.get(&queue).copied().unwrap_or_default()
    }

    /// How fast the numbers of a queue's ready and unacknowledged messages change, per second.
    pub fn growth(&self, queue: QueueId) -> [f64; 2] {
        self.reading(queue).growth
    }

    /// Assesses the backlog of a queue that is led here.
    pub fn backlog(&self, status: &QueueStatus) -> Backlog {
        self.reading(status.queue).progress.assess(status)
    }

    /// The status of the replicas at the last reading, sorted by queue. Empty mirrors are left out.
    pub fn last_statuses(&self) -> Arc<Vec<QueueStatus>> {
        self.last.lock().clone().unwrap_or_default()
    }

    /// The messages per second that another site takes from a shared queue.
    pub fn site_rate(&self, queue: QueueId, site: &str) -> f64 {
        self.readings.lock().sites.get(&(queue, site.to_owned())).map_or(0.0, |(_, rate)| *rate)
    }

    /// A queue's rates at the last reading.
    pub fn rates(&self, queue: QueueId) -> Rates {
        let Reading { rates, .. } = self.reading(queue);
        Rates { publish: rates[0], deliver: rates[1], settle: rates[2] }
    }

    /// A queue's counters since its leader took over, with their rates.
    pub fn stats(&self, queue: QueueId) -> QueueStats {
        let Reading { totals, rates, .. } = self.reading(queue);
        let of = |nth: usize| Count { count: totals[nth], rate: rates[nth] };
        let given = of(1);
        let no_ack = of(3);
        let got = of(4);
        QueueStats {
            published: of(0),
            // Deliveries to consumers that acknowledge are what remains.
            delivered: Count {
                count: given.count.saturating_sub(no_ack.count + got.count),
                rate: (given.rate - no_ack.rate - got.rate).max(0.0),
            },
            delivered_no_ack: no_ack,
            got,
            got_nothing: of(5),
            redelivered: of(6),
            acked: of(7),
        }
    }

    /// Counters of all queues led here since this process started, by queue type.
    pub(crate) fn totals(&self) -> [[u64; COUNTERS]; TYPES] {
        self.readings.lock().totals
    }

    /// Messages that queues led here have dropped since this process started, by reason.
    pub(crate) fn exits(&self) -> Exits {
        self.readings.lock().exits
    }

    /// Samples of a queue that has a replica here: ready and unacknowledged messages, then counters.
    pub fn samples(&self, queue: QueueId, span: Span) -> Samples {
        self.readings.lock().series.get(&queue).map(|series| series.over(span, now())).unwrap_or_default()
    }

    /// The node's samples.
    pub fn samples_of_node(&self, span: Span) -> Samples {
        self.readings.lock().node.as_ref().map(|series| series.over(span, now())).unwrap_or_default()
    }

    /// The samples of processes that are not live any more.
    pub fn samples_of_others(&self, span: Span, live: &[Process]) -> Vec<(Process, Samples)> {
        let readings = self.readings.lock();
        let now = now();
        let ended = readings.others.iter().filter(|(process, _)| !live.contains(process));
        ended
            .map(|(process, series)| (*process, series.over(span, now)))
            .filter(|(_, known)| !known.is_empty())
            .collect()
    }

    /// How fast the node's metrics change.
    pub fn node_rates(&self) -> Vec<f64> {
        self.readings.lock().metrics.rates.clone()
    }

    /// The rates of messages that clients of this node published to an exchange, and of those that
    /// came out of it.
    pub fn exchange_rates(&self, vhost: &str, name: &str) -> [f64; 2] {
        let key = (vhost.to_owned(), name.to_owned());
        self.readings.lock().exchanges.get(&key).map(|(_, rates)| *rates).unwrap_or_default()
    }
}

/// The most recently active queues, at most [`MAX_SAMPLED_QUEUES`]. Those that have samples are preferred to
/// others that were busy in the same period.
fn latest(changed: impl Iterator<Item = (QueueId, u64)>, series: &BTreeMap<QueueId, Series>) -> BTreeSet<QueueId> {
    let mut busy: Vec<_> = changed.map(|(queue, at)| (Reverse(at), !series.contains_key(&queue), queue)).collect();
    if busy.len() > MAX_SAMPLED_QUEUES {
        busy.select_nth_unstable(MAX_SAMPLED_QUEUES);
        busy.truncate(MAX_SAMPLED_QUEUES);
    }
    busy.into_iter().map(|(_, _, queue)| queue).collect()
}

/// Seconds since 1970, rounded down to a whole period.
fn now() -> u64 {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    seconds - seconds % history::PERIOD
}

#[cfg(test)]
mod tests {
    use warren_types::Boot;

    use super::*;
    use warren_service::testing::{FakeCluster, status};

    #[test]
    fn rates_are_per_second_and_totals_never_fall() {
        let sampler = Sampler::default();
        let cluster = FakeCluster::new();
        let start = Instant::now();
        let take_reading = |seconds: u64, (published, delivered, settled): (u64, u64, u64)| {
            let totals = Totals { published, delivered, settled, got: delivered / 5, ..Totals::default() };
            let status = QueueStatus { totals, ..status(QueueId(1)) };
            sampler.observe(&cluster, &[status], start + Duration::from_secs(seconds));
        };
        take_reading(0, (10, 0, 0));
        assert_eq!(sampler.rates(QueueId(1)), Rates::default());
        take_reading(5, (20, 5, 5));
        assert_eq!(sampler.rates(QueueId(1)), Rates { publish: 2.0, deliver: 1.0, settle: 1.0 });
        let stats = sampler.stats(QueueId(1));
        assert_eq!((stats.delivered.count, stats.got.count, stats.published.rate), (4, 1, 2.0));
        take_reading(10, (4, 0, 0));
        assert_eq!(sampler.totals()[QueueType::Classic as usize][..3], [24, 5, 5]);
        sampler.observe(&cluster, &[], start + Duration::from_secs(15));
        assert_eq!(sampler.totals()[QueueType::Classic as usize][..3], [24, 5, 5]);
        let counted = |published| Totals { published, ..Totals::default() };
        let back = QueueStatus { totals: counted(1_003), inherited: counted(1_000), ..status(QueueId(1)) };
        sampler.observe(&cluster, &[back], start + Duration::from_secs(20));
        assert_eq!(sampler.stats(QueueId(1)).published.count, 1_003);
        assert_eq!(sampler.totals()[QueueType::Classic as usize][0], 27, "other leaders counted the rest");
    }

    #[tokio::test]
    async fn busy_queues_are_served_from_the_last_reading() {
        let sampler = Sampler::default();
        let queues = [1, 2, 3].map(|number| QueueStatus { ready: number, ..status(QueueId(number)) });
        *sampler.last.lock() = Some(Arc::new(queues.to_vec()));
        let busy = || std::future::pending::<Vec<QueueStatus>>();
        let some = sampler.fresh_or_cached(busy(), Some(&[QueueId(3), QueueId(9)]), &[QueueId(3)]).await;
        assert_eq!(some.iter().map(|status| status.ready).collect::<Vec<_>>(), [3]);
        assert_eq!(sampler.fresh_or_cached(busy(), None, &[]).await.len(), 3);
        assert!(sampler.fresh_or_cached(async { Vec::new() }, None, &[]).await.is_empty());
    }

    #[tokio::test]
    async fn a_queue_that_was_not_led_at_the_last_reading_is_awaited() {
        let sampler = Sampler::default();
        let asked = [QueueId(1), QueueId(2)];
        let led = [QueueId(1)];
        for last in [vec![], vec![QueueStatus { leading: false, ..status(led[0]) }]] {
            *sampler.last.lock() = Some(Arc::new(last));
            let slow = async {
                tokio::time::sleep(5 * STATUS_TIMEOUT).await;
                vec![status(led[0])]
            };
            let found = sampler.fresh_or_cached(slow, Some(&asked), &led).await;
            assert!(found.first().is_some_and(|status| status.leading));
        }
    }

    #[tokio::test]
    async fn the_partitions_of_a_single_queue_are_awaited() {
        let sampler = Sampler::default();
        let partitions = [QueueId(1), QueueId(1).with_partition(1)];
        *sampler.last.lock() = Some(Arc::new(partitions.map(status).to_vec()));
        let slow = async {
            tokio::time::sleep(5 * STATUS_TIMEOUT).await;
            partitions.map(|id| QueueStatus { ready: 7, ..status(id) }).to_vec()
        };
        let found = sampler.fresh_or_cached(slow, Some(&partitions), &partitions).await;
        assert_eq!(found.iter().map(|status| status.ready).collect::<Vec<_>>(), [7, 7]);
    }

    #[test]
    fn only_active_queues_have_samples() {
        let sampler = Sampler::default();
        let cluster = FakeCluster::new();
        let start = Instant::now();
        let at = now();
        for (seconds, published) in [(0, 1), (5, 2)] {
            let busy = QueueStatus { totals: Totals { published, ..Totals::default() }, ..status(QueueId(1)) };
            let statuses = [busy, status(QueueId(2))];
            sampler.observe(&cluster, &statuses, start + Duration::from_secs(seconds));
            sampler.sample(&statuses, &[7], at);
        }
        let span = Span { age: 60, incr: 5 };
        assert_eq!(sampler.samples(QueueId(1), span).values().next_back(), Some(&vec![0, 0, 2, 0, 0, 0, 0, 0, 0, 0]));
        assert!(sampler.samples(QueueId(2), span).is_empty());
        assert_eq!(sampler.samples_of_node(span).values().next_back(), Some(&vec![7]));
    }

    #[test]
    fn a_mirror_keeps_its_samples_when_it_takes_over() {
        let sampler = Sampler::default();
        let at = now();
        let totals = Totals { published: 3, ..Totals::default() };
        for (leading, at) in [(false, at - 5), (true, at)] {
            sampler.sample(&[QueueStatus { leading, totals, ..status(QueueId(1)) }], &[], at);
        }
        assert!(sampler.samples(QueueId(1), Span { age: 60, incr: 5 }).contains_key(&(at - 5)));
    }

    #[test]
    fn a_process_is_remembered_after_its_end() {
        let sampler = Sampler::default();
        let at = now();
        let process = |boot| Process { boot: Boot(boot), ..warren_service::testing::process() };
        for (boot, at) in [(1, at - 10), (1, at - 5), (1, at - 5), (2, at)] {
            sampler.remember(process(boot), at, &[boot]);
        }
        let span = Span { age: 60, incr: 5 };
        let ended = sampler.samples_of_others(span, &[process(2)]);
        let samples = |boot, times: &[u64]| (process(boot), times.iter().map(|at| (*at, vec![boot])).collect());
        assert_eq!(ended, [samples(1, &[at - 10, at - 5])]);
        for boot in 3..100 {
            sampler.remember(process(boot), at + 5 * boot, &[boot]);
        }
        assert_eq!(sampler.readings.lock().others.len(), MAX_PROCESSES);
        sampler.remember(process(100), at + 2 * RETENTION, &[0]);
        assert_eq!(sampler.readings.lock().others.len(), 1);
    }

    #[test]
    fn rates_are_known_from_the_second_reading_on() {
        let sampler = Sampler::default();
        let level = vec![0; node_metrics::index_of("publish")];
        let metrics = |ready: u64, published: u64| {
            let mut metrics = level.clone();
            metrics[0] = ready;
            metrics.push(published);
            metrics
        };
        let exchange = |published| vec![("/".to_owned(), "x".to_owned(), published, 0)];
        sampler.compare(&metrics(50, 10), Vec::new(), 0.0);
        sampler.compare(&metrics(0, 20), exchange(10), 5.0);
        assert_eq!((sampler.node_rates()[0], sampler.node_rates().last()), (-10.0, Some(&2.0)));
        assert_eq!(sampler.exchange_rates("/", "x"), [2.0, 0.0]);
        assert_eq!(sampler.exchange_rates("/", "y"), [0.0, 0.0]);
    }

    #[test]
    fn the_longest_idle_queue_is_evicted_first() {
        let sampler = Sampler::default();
        let cluster = FakeCluster::new();
        let mut statuses: Vec<QueueStatus> =
            (0..=MAX_SAMPLED_QUEUES as u64).map(|queue| status(QueueId(queue))).collect();
        // All are busy but the last one; then the first one falls idle, too; then only the last is busy.
        let busy = [
            0..MAX_SAMPLED_QUEUES,
            0..MAX_SAMPLED_QUEUES,
            1..MAX_SAMPLED_QUEUES,
            MAX_SAMPLED_QUEUES..MAX_SAMPLED_QUEUES + 1,
        ];
        for (at, busy) in (1..).map(|nth| Instant::now() + PERIOD * nth).zip(busy) {
            statuses[busy].iter_mut().for_each(|status| status.totals.published += 1);
            sampler.observe(&cluster, &statuses, at);
            sampler.sample(&statuses, &[], now());
        }
        let has_samples = |queue: usize| !sampler.samples(QueueId(queue as u64), Span { age: 60, incr: 5 }).is_empty();
        assert_eq!([0, 1, MAX_SAMPLED_QUEUES - 1, MAX_SAMPLED_QUEUES].map(has_samples), [false, true, true, true]);
    }

    #[test]
    fn a_queue_that_gets_shorter_has_a_negative_rate() {
        let sampler = Sampler::default();
        let cluster = FakeCluster::new();
        let start = Instant::now();
        for (nth, (ready, unacked)) in [(100, 0), (50, 10)].into_iter().enumerate() {
            let status = QueueStatus { ready, unacked, ..status(QueueId(1)) };
            sampler.observe(&cluster, &[status], start + PERIOD * nth as u32);
        }
        assert_eq!(sampler.growth(QueueId(1)), [-10.0, 2.0]);
    }
}
