//! A run of the benchmark: declares queues, runs publishers and consumers together or one after the
//! other, and reports the results.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use warren_amqp::ShortStr;
use warren_amqp::uri::Uri;

use super::consumer::{Consumer, ConsumerOutcome, ConsumerPlan};
use super::meter::{Counts, Quantiles};
use super::publisher::{LoadPublisher, PublisherOutcome, PublisherPlan};
use super::topology::Topology;
use super::{Deliveries, Groups, Latencies, LoadError, LoadFuture, Protocol, Shared};

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Workload {
    /// Where clients connect: publisher and consumer 0 use the first two of these, the next pair
    /// the next two, and so on in turn.
    pub uris: Vec<Uri>,
    /// The protocol of the publishers and consumers.
    pub protocol: Protocol,
    /// Where the queues are declared and deleted with AMQP 0-9-1; `None` uses them as they are.
    pub declare_at: Option<Uri>,
    /// The queues.
    pub topology: Topology,
    /// How many publishers.
    pub publishers: usize,
    /// How many consumers.
    pub consumers: usize,
    /// The number of message groups in each queue, if messages have groups.
    pub groups: Option<u32>,
    /// Size of a body in bytes.
    pub size: usize,
    /// Limit of unconfirmed messages per publisher; 0 publishes without confirms.
    pub window: usize,
    /// Limit of unacknowledged messages per consumer.
    pub prefetch: u16,
    /// Whether to consume without acknowledgements.
    pub no_ack: bool,
    /// Whether each message gets its own acknowledgement.
    pub single_acks: bool,
    /// Whether messages are persistent.
    pub persistent: bool,
    /// Messages per second, of all publishers together.
    pub rate: Option<f64>,
    /// How much is sent.
    pub extent: Extent,
    /// Whether to keep the queues.
    pub keep: bool,
    /// How long to wait for missing confirms and deliveries.
    pub timeout: Duration,
}

/// How much a run sends.
#[derive(Clone, Copy, Debug)]
pub enum Extent {
    /// Publishes for a fixed time, measured after a warm-up.
    Time {
        /// Time that is not measured.
        warm_up: Duration,
        /// Time that is measured.
        measured: Duration,
    },
    /// This many messages, of all publishers together.
    Messages(u64),
    /// This many messages, all published before the first consumer begins.
    Fill(u64),
}

/// The results of a run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Messages sent.
    pub attempted: u64,
    /// Messages confirmed.
    pub confirmed: u64,
    /// Messages refused by a nack.
    pub refused: u64,
    /// Distinct messages delivered.
    pub delivered: u64,
    /// Messages confirmed but never delivered.
    pub lost: u64,
    /// Deliveries of messages seen before.
    pub duplicated: u64,
    /// Messages delivered after a later one of the same publisher, and of the same group if there are groups.
    pub out_of_order: u64,
    /// Messages delivered while another one of their group was unacknowledged.
    pub overlapping: u64,
    /// Deliveries marked as redelivered.
    pub redelivered: u64,
    /// Deliveries of messages that are not from this run.
    pub foreign: u64,
    /// Seconds over which confirms were measured.
    pub seconds: f64,
    /// Messages confirmed per second.
    pub confirm_rate: f64,
    /// Messages delivered per second.
    pub deliver_rate: f64,
    /// Milliseconds from when a message should have been sent to its confirm.
    pub confirm_latency: Quantiles,
    /// Milliseconds from when a message should have been sent to its delivery.
    pub end_to_end_latency: Quantiles,
}

impl Report {
    /// Whether no message was lost, duplicated, out of order or overlapping.
    #[must_use]
    pub fn is_correct(&self) -> bool {
        self.lost == 0 && self.duplicated == 0 && self.out_of_order == 0 && self.overlapping == 0
    }
}

/// How often counters are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

struct Run<'a> {
    workload: &'a Workload,
    shared: Arc<Shared>,
    publishers: JoinSet<Result<PublisherOutcome, LoadError>>,
    consumers: JoinSet<Result<ConsumerOutcome, LoadError>>,
    published: Vec<PublisherOutcome>,
    consumed: Vec<ConsumerOutcome>,
}

impl Workload {
    /// Runs the benchmark; `run` identifies its messages.
    ///
    /// # Errors
    /// See [`LoadError`]; a lost connection ends the run.
    pub fn run(&self, run: u32) -> LoadFuture<'_, Report> {
        Box::pin(self.drive(run))
    }

    async fn drive(&self, run: u32) -> Result<Report, LoadError> {
        if let Some(uri) = &self.declare_at {
            self.topology.declare(uri).await?;
        }
        let run = Run {
            workload: self,
            shared: Arc::new(
                Shared::new(run).with_groups(self.groups.map(|count| Groups::new(count, self.publishers))),
            ),
            publishers: JoinSet::new(),
            consumers: JoinSet::new(),
            published: Vec::new(),
            consumed: Vec::new(),
        };
        let report = match self.extent {
            Extent::Time { warm_up, measured } => run.timed(warm_up, measured).await,
            Extent::Messages(messages) => run.counted(messages).await,
            Extent::Fill(messages) => run.filled(messages).await,
        }?;
        if let Some(uri) = self.declare_at.as_ref().filter(|_| !self.keep) {
            self.topology.delete(uri).await?;
        }
        Ok(report)
    }

    /// The queue of a consumer. MQTT consumers of the same topic share a subscription, so that they compete.
    fn source_of(&self, number: usize) -> ShortStr {
        let queue = self.topology.queue_of(number);
        let is_shared = self.protocol == Protocol::Mqtt && self.consumers > self.topology.queues;
        if is_shared { ShortStr::truncated(&format!("$share/bench/{queue}")) } else { queue }
    }

    fn uris_from(&self, number: usize) -> Vec<Uri> {
        let count = self.uris.len().max(1);
        self.uris.iter().cycle().skip(number % count).take(count).cloned().collect()
    }
}

impl Run<'_> {
    fn start_publishers(&mut self, messages: Option<u64>) {
        let workload = self.workload;
        let count = workload.publishers.max(1);
        for number in 0..workload.publishers {
            // The first publishers take the remainder.
            let share = |all: u64| all / count as u64 + u64::from((number as u64) < all % count as u64);
            let plan = PublisherPlan {
                id: u32::try_from(number).unwrap_or(u32::MAX),
                protocol: workload.protocol,
                uris: workload.uris_from(2 * number),
                exchange: Default::default(),
                reconnect: false,
                queue: workload.topology.queue_of(number),
                size: workload.size,
                window: workload.window,
                persistent: workload.persistent,
                messages: messages.map(share),
                rate: workload.rate.map(|rate| (rate / count as f64, number as f64 / count as f64)),
                timeout: workload.timeout,
            };
            self.publishers.spawn(LoadPublisher::run(plan, Arc::clone(&self.shared), Vec::new()));
        }
    }

    async fn start_consumers(&mut self) -> Result<(), LoadError> {
        for number in 0..self.workload.consumers {
            let plan = ConsumerPlan {
                protocol: self.workload.protocol,
                uris: self.workload.uris_from(2 * number + 1),
                is_stream: self.workload.topology.has_streams(),
                reconnect: false,
                queue: self.workload.source_of(number),
                prefetch: self.workload.prefetch,
                no_ack: self.workload.no_ack,
                single_acks: self.workload.single_acks,
                timeout: self.workload.timeout,
            };
            self.consumers.spawn(Consumer::run(plan, Arc::clone(&self.shared), Vec::new()));
        }
        // A topic discards the messages that precede its subscription.
        let awaited = if self.workload.protocol == Protocol::Mqtt { self.workload.consumers as u64 } else { 0 };
        while self.shared.consumers.load(Ordering::Relaxed) < awaited {
            self.wait(POLL_INTERVAL).await?;
        }
        Ok(())
    }

    async fn timed(mut self, warm_up: Duration, measured: Duration) -> Result<Report, LoadError> {
        self.start_consumers().await?;
        self.start_publishers(None);
        self.wait(warm_up).await?;
        self.shared.measuring.store(true, Ordering::Relaxed);
        let begin = self.shared.counts();
        self.wait(measured).await?;
        self.shared.measuring.store(false, Ordering::Relaxed);
        let end = self.shared.counts();
        self.shared.stop_publishing.store(true, Ordering::Relaxed);
        self.drain().await?;
        Ok(self.report(begin, end, begin, end))
    }

    async fn counted(mut self, messages: u64) -> Result<Report, LoadError> {
        self.shared.measuring.store(true, Ordering::Relaxed);
        self.start_consumers().await?;
        let begin = self.shared.counts();
        self.start_publishers(Some(messages));
        let confirmed = self.until_published().await?;
        let delivered = self.drain().await?;
        Ok(self.report(begin, confirmed, begin, delivered))
    }

    async fn filled(mut self, messages: u64) -> Result<Report, LoadError> {
        self.shared.measuring.store(true, Ordering::Relaxed);
        let begin = self.shared.counts();
        self.start_publishers(Some(messages));
        let filled = self.until_published().await?;
        let draining = self.shared.counts();
        self.start_consumers().await?;
        let drained = self.drain().await?;
        Ok(self.report(begin, filled, draining, drained))
    }

    /// Waits for this long, but fails as soon as a client fails.
    async fn wait(&mut self, time: Duration) -> Result<(), LoadError> {
        let over = tokio::time::sleep(time);
        tokio::pin!(over);
        loop {
            tokio::select! {
                () = &mut over => return Ok(()),
                Some(ended) = self.publishers.join_next() => self.published.push(outcome(ended)?),
                Some(ended) = self.consumers.join_next() => self.consumed.push(outcome(ended)?),
            }
        }
    }

    /// Waits until all publishers have ended.
    async fn until_published(&mut self) -> Result<Counts, LoadError> {
        while !self.publishers.is_empty() {
            self.wait(POLL_INTERVAL).await?;
        }
        Ok(self.shared.counts())
    }

    /// Waits until all confirmed messages are delivered, or no more come.
    async fn drain(&mut self) -> Result<Counts, LoadError> {
        self.until_published().await?;
        let mut last = self.shared.counts();
        let timeout = self.workload.timeout.as_nanos() as u64;
        while !self.consumers.is_empty() {
            let now = self.shared.counts();
            if now.delivered != last.delivered {
                last = now;
            }
            if now.delivered >= now.confirmed || now.at.saturating_sub(last.at) > timeout {
                break;
            }
            self.wait(POLL_INTERVAL).await?;
        }
        self.shared.stop_consuming.store(true, Ordering::Relaxed);
        while let Some(ended) = self.consumers.join_next().await {
            self.consumed.push(outcome(ended)?);
        }
        Ok(last)
    }

    fn report(self, publish: Counts, confirmed: Counts, consume: Counts, delivered: Counts) -> Report {
        let mut deliveries = Deliveries::default();
        let mut confirm_latency = Latencies::default();
        let mut end_to_end_latency = Latencies::default();
        for consumer in &self.consumed {
            deliveries.merge(&consumer.deliveries);
            end_to_end_latency.merge(&consumer.latencies);
        }
        for publisher in &self.published {
            confirm_latency.merge(&publisher.latencies);
        }
        let consuming = !self.consumed.is_empty();
        let rate = |count: u64, seconds: f64| if seconds > 0.0 { count as f64 / seconds } else { 0.0 };
        Report {
            attempted: self.published.iter().map(|publisher| publisher.attempted).sum(),
            confirmed: self.published.iter().map(|publisher| publisher.confirmed.len()).sum(),
            refused: self.published.iter().map(|publisher| publisher.refused).sum(),
            delivered: deliveries.delivered(),
            lost: if consuming {
                self.published.iter().map(|publisher| deliveries.lost(publisher.id, &publisher.confirmed).count).sum()
            } else {
                0
            },
            duplicated: deliveries.duplicated(),
            out_of_order: match &self.shared.groups {
                Some(groups) => groups.out_of_order(),
                None if self.workload.topology.has_partitions() => 0,
                None => deliveries.out_of_order(),
            },
            overlapping: self.shared.groups.as_ref().map_or(0, Groups::overlapping),
            redelivered: deliveries.redelivered,
            foreign: deliveries.foreign,
            seconds: confirmed.seconds_since(&publish),
            confirm_rate: rate(confirmed.confirmed - publish.confirmed, confirmed.seconds_since(&publish)),
            deliver_rate: rate(delivered.delivered - consume.delivered, delivered.seconds_since(&consume)),
            confirm_latency: confirm_latency.quantiles(),
            end_to_end_latency: end_to_end_latency.quantiles(),
        }
    }
}

/// The outcome of a client's task; a panic is a [`LoadError::Task`].
pub fn outcome<T>(ended: Result<Result<T, LoadError>, tokio::task::JoinError>) -> Result<T, LoadError> {
    ended?
}
