//! MQTT fan-out: one publisher, and many subscribers that each receive every message with QoS 0.
//!
//! QoS 0 has no flow control, and a broker may drop what a subscriber cannot take. The publisher therefore stays within a
//! window of the slowest subscriber, so that the rate is one that the broker sustains.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use serde::Serialize;
use tokio::task::JoinSet;
use warren_amqp_client::{ClientError, DEFAULT_TIMEOUT, Socket, Turn, Uri, socket};
use warren_mqtt::{Properties, QoS};

use crate::protocol::mqtt::{Client, unique_id};
use crate::{Bodies, Latencies, LoadError, LoadFuture, Quantiles, STAMP_SIZE, Shared, Stamp, outcome};

/// How often the publisher checks the progress of the subscribers.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// After this time without progress, one more message is sent. Only a later message reveals that the last ones were dropped.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// One in this many subscribers measures latencies.
const SAMPLED: usize = 64;
/// The space for one read, in bytes.
const READ_SIZE: usize = 32 << 10;
/// The first byte of a `PUBLISH` with QoS 0.
const PUBLISH: u8 = 0x30;

/// The settings of a fan-out.
#[derive(Clone, Debug)]
pub struct FanOut {
    /// The publisher uses the first URI, and the subscribers use all in turn.
    pub uris: Vec<Uri>,
    /// The topic. It must have no other publisher.
    pub topic: String,
    /// The number of subscribers.
    pub subscribers: usize,
    /// The size of a body in bytes.
    pub size: usize,
    /// How many messages the slowest subscriber may be behind.
    pub window: u64,
    /// The time that is not measured.
    pub warm_up: Duration,
    /// The time that is measured.
    pub measured: Duration,
    /// How long to wait for the last deliveries.
    pub timeout: Duration,
}

/// The results of a fan-out.
#[derive(Clone, Debug, Serialize)]
pub struct FanOutReport {
    /// Messages sent.
    pub published: u64,
    /// Messages delivered in order, summed over the subscribers.
    pub delivered: u64,
    /// Deliveries that were skipped or did not arrive in time.
    pub dropped: u64,
    /// Deliveries that were repeated or came after a later message.
    pub out_of_order: u64,
    /// Messages sent per second.
    pub publish_rate: f64,
    /// Deliveries per second.
    pub deliver_rate: f64,
    /// Milliseconds from a publish to its delivery, for a sample of the subscribers.
    pub end_to_end_latency: Quantiles,
}

/// The counters of one subscriber.
#[derive(Debug, Default)]
struct Progress {
    /// The sequence number after the highest one received.
    next: AtomicU64,
    delivered: AtomicU64,
    out_of_order: AtomicU64,
}

struct Tracker {
    shared: Shared,
    subscribers: Vec<Progress>,
    latencies: Mutex<Latencies>,
}

impl Tracker {
    fn sum(&self, counter: fn(&Progress) -> &AtomicU64) -> u64 {
        self.subscribers.iter().map(|progress| counter(progress).load(Ordering::Relaxed)).sum()
    }

    fn slowest(&self) -> u64 {
        self.subscribers.iter().map(|progress| progress.next.load(Ordering::Relaxed)).min().unwrap_or(u64::MAX)
    }
}

struct Run<'a> {
    plan: &'a FanOut,
    tracker: Arc<Tracker>,
    subscribers: JoinSet<Result<(), LoadError>>,
    publisher: Client,
    bodies: Bodies,
    published: u64,
}

impl FanOut {
    /// Runs the benchmark; `run` identifies its messages.
    ///
    /// # Errors
    /// A connection was refused or lost, or a subscriber has received a foreign message.
    pub fn run(&self, run: u32) -> LoadFuture<'_, FanOutReport> {
        Box::pin(self.drive(run))
    }

    async fn drive(&self, run: u32) -> Result<FanOutReport, LoadError> {
        let subscribers = (0..self.subscribers).map(|_| Progress::default()).collect();
        let tracker = Arc::new(Tracker { shared: Shared::new(run), subscribers, latencies: Mutex::default() });
        let publisher = connect(self.uris.first().ok_or(LoadError::NoUri)?).await?;
        let mut subscribers = JoinSet::new();
        for (number, uri) in (0..self.subscribers).zip(self.uris.iter().cycle()) {
            let mut client = connect(uri).await?;
            client.subscribe(&self.topic, QoS::AtMostOnce).await?;
            subscribers.spawn(receive(client.into_parts(), self.size.max(STAMP_SIZE), Arc::clone(&tracker), number));
        }
        Run { plan: self, tracker, subscribers, publisher, bodies: Bodies::new(self.size), published: 0 }
            .measure()
            .await
    }
}

async fn connect(uri: &Uri) -> Result<Client, ClientError> {
    Client::open(Socket::connect(uri, DEFAULT_TIMEOUT).await?, DEFAULT_TIMEOUT, &unique_id(), Properties::default())
        .await
}

impl Run<'_> {
    async fn measure(mut self) -> Result<FanOutReport, LoadError> {
        let tracker = Arc::clone(&self.tracker);
        let counts = |published| (Instant::now(), published, tracker.sum(|it| &it.delivered));
        self.publish_for(self.plan.warm_up).await?;
        tracker.shared.measuring.store(true, Ordering::Relaxed);
        let begin = counts(self.published);
        self.publish_for(self.plan.measured).await?;
        let end = counts(self.published);
        while tracker.slowest() < self.published && end.0.elapsed() < self.plan.timeout {
            self.wait().await?;
        }
        let seconds = (end.0 - begin.0).as_secs_f64();
        let delivered = tracker.sum(|it| &it.delivered);
        Ok(FanOutReport {
            published: self.published,
            delivered,
            dropped: (self.published * self.plan.subscribers as u64).saturating_sub(delivered),
            out_of_order: tracker.sum(|it| &it.out_of_order),
            publish_rate: (end.1 - begin.1) as f64 / seconds,
            deliver_rate: (end.2 - begin.2) as f64 / seconds,
            end_to_end_latency: tracker.latencies.lock().unwrap_or_else(PoisonError::into_inner).quantiles(),
        })
    }

    async fn publish_for(&mut self, time: Duration) -> Result<(), LoadError> {
        let begin = Instant::now();
        let mut last_sent = Instant::now();
        while begin.elapsed() < time {
            let probe = self.published + u64::from(last_sent.elapsed() > PROBE_INTERVAL);
            let end = self.tracker.slowest().saturating_add(self.plan.window).max(probe);
            let shared = &self.tracker.shared;
            for sequence in self.published..end {
                let stamp = Stamp { run: shared.run, publisher: 0, sequence, intended: shared.now() };
                self.publisher.publish(self.plan.topic.as_bytes(), 0, &self.bodies.stamped(&stamp));
                last_sent = Instant::now();
            }
            self.published = end;
            self.wait().await?;
        }
        Ok(())
    }

    /// Writes the publisher's output, waits briefly, and fails if a client has failed.
    async fn wait(&mut self) -> Result<(), LoadError> {
        socket::turn(&mut self.publisher, tokio::time::sleep(POLL_INTERVAL)).await?;
        self.publisher.next_packet()?;
        self.subscribers.try_join_next().map_or(Ok(()), outcome)
    }
}

/// Counts the messages of a subscriber until its connection fails.
async fn receive(
    (mut socket, mut input): (Socket, BytesMut),
    size: usize,
    tracker: Arc<Tracker>,
    number: usize,
) -> Result<(), LoadError> {
    let progress = &tracker.subscribers[number];
    let shared = &tracker.shared;
    let mut next = 0;
    let mut delivered = 0;
    loop {
        let mut turn = Turn::new(false);
        poll_fn(|cx| socket.poll_turn(&mut turn, cx, &mut &[][..], (&mut input, with_space))).await?;
        let is_sampled = number.is_multiple_of(SAMPLED) && shared.measuring.load(Ordering::Relaxed);
        let mut sample =
            is_sampled.then(|| (tracker.latencies.lock().unwrap_or_else(PoisonError::into_inner), shared.now()));
        let mut rest = &input[..];
        while let Some(packet) = take_packet(&mut rest) {
            // The body ends the packet. Decoding the rest would cost more than the broker spends on the delivery.
            let body = packet.len().checked_sub(size).filter(|_| packet[0] == PUBLISH).map(|start| &packet[start..]);
            let Some(stamp) = body.and_then(Stamp::read).filter(|stamp| stamp.run == shared.run) else {
                return Err(socket
                    .failed(format!("a packet of type {} is no message of this run", packet[0] >> 4))
                    .into());
            };
            if stamp.sequence < next {
                progress.out_of_order.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            next = stamp.sequence + 1;
            delivered += 1;
            if let Some((latencies, now)) = &mut sample {
                latencies.record(now.saturating_sub(stamp.intended));
            }
        }
        input.advance(input.len() - rest.len());
        progress.delivered.store(delivered, Ordering::Relaxed);
        progress.next.store(next, Ordering::Relaxed);
    }
}

fn with_space(input: &mut BytesMut) -> &mut BytesMut {
    if input.capacity() - input.len() < READ_SIZE / 2 {
        input.reserve(READ_SIZE);
    }
    input
}

/// Removes the first packet if it is complete.
#[inline]
fn take_packet<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut remaining = 0;
    for (nth, byte) in input.get(1..)?.iter().take(4).enumerate() {
        remaining |= usize::from(byte & 0x7f) << (7 * nth);
        if byte & 0x80 == 0 {
            return input.split_off(..2 + nth + remaining);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use warren_mqtt::{PublishHead, Version};

    use super::*;

    #[test]
    fn packets_are_taken_only_when_complete() {
        for size in [0, 123, 124, 20_000] {
            let mut packet = BytesMut::new();
            PublishHead { topic: b"t", ..PublishHead::default() }.encode(Version::V5, size, &mut packet);
            packet.resize(packet.len() + size, 0xff);
            let twice = [&packet[..], &packet[..]].concat();
            for end in [packet.len(), packet.len() + 1, packet.len() + 2, twice.len() - 1] {
                let mut rest = &twice[..end];
                assert_eq!([take_packet(&mut rest), take_packet(&mut rest)], [Some(&packet[..]), None]);
                assert_eq!(rest.len(), end - packet.len());
            }
        }
    }
}
