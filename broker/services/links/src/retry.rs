//! Keeps messages that the target refused, as a full queue does, and later messages for the same
//! destination, and retries them here. Otherwise they would go round and round through the source
//! queue. Does no I/O.
//!
//! Messages that are published to the same exchange with the same key share one *way*. They stay
//! in order on each way, and a blocked way does not delay the others.

use std::collections::BTreeMap;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use tokio::time::Instant;
use warren_amqp::ShortStr;

use super::ends::Delivery;

/// The delays after consecutive refusals. The maximum is short, because a retry costs only one message.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(50))
    .with_max_delay(Duration::from_secs(1))
    .without_max_times();

/// Exchange and routing key.
type Way = (ShortStr, ShortStr);

fn way(delivery: &Delivery) -> Way {
    (delivery.exchange.clone(), delivery.routing_key.clone())
}

/// All ways on which messages were refused.
#[derive(Debug, Default)]
pub(super) struct RetryBacklog {
    ways: BTreeMap<Way, Lane>,
    waiting: usize,
}

/// The messages of one way.
#[derive(Debug)]
struct Lane {
    /// By the source's delivery tags, which ascend in the order of the source.
    waiting: BTreeMap<u64, Waiting>,
    /// How many messages may be unanswered at a time: one after a refusal, and one more with each
    /// confirm. So the number doubles with every round trip.
    window: usize,
    unanswered: usize,
    /// Messages with this sequence number or a higher one were published after the last refusal
    /// was known.
    since: u64,
    delays: ExponentialBackoff,
    until: Option<Instant>,
}

#[derive(Debug)]
struct Waiting {
    delivery: Delivery,
    was_published: bool,
}

impl RetryBacklog {
    /// Messages that wait here.
    pub(super) fn len(&self) -> usize {
        self.waiting
    }

    /// Queues a message behind others on its way. Returns the message if none wait there.
    pub(super) fn join(&mut self, delivery: Delivery) -> Option<Delivery> {
        if self.ways.is_empty() {
            return Some(delivery);
        }
        match self.ways.get_mut(&way(&delivery)) {
            Some(lane) => {
                self.waiting += 1;
                lane.waiting.insert(delivery.tag, Waiting { delivery: delivery.detached(), was_published: false });
                None
            }
            None => Some(delivery),
        }
    }

    /// Takes back a message that the target refused. `number` is the sequence number of its
    /// publish, `next` that of the next publish. `again`: it had waited here before.
    pub(super) fn refused(&mut self, delivery: &Delivery, number: u64, next: u64, again: bool, now: Instant) {
        let lane = self.ways.entry(way(delivery)).or_insert_with(|| Lane {
            waiting: BTreeMap::new(),
            window: 1,
            unanswered: 0,
            since: 0,
            delays: BACKOFF.build(),
            until: None,
        });
        lane.waiting.insert(delivery.tag, Waiting { delivery: delivery.detached(), was_published: true });
        self.waiting += 1;
        lane.unanswered -= usize::from(again);
        lane.window = 1;
        // Messages that were already on their way then are refused for the same reason.
        if number >= lane.since {
            lane.until = lane.delays.next().map(|delay| now + delay);
            lane.since = next;
        }
    }

    /// The target confirmed a message.
    pub(super) fn taken(&mut self, delivery: &Delivery, number: u64, again: bool) {
        if self.ways.is_empty() {
            return;
        }
        let way = way(delivery);
        let Some(lane) = self.ways.get_mut(&way) else { return };
        lane.delays = BACKOFF.build();
        lane.unanswered -= usize::from(again);
        if number >= lane.since {
            lane.window += 1;
        }
        if lane.waiting.is_empty() && lane.unanswered == 0 {
            self.ways.remove(&way);
        }
    }

    /// The next message that may be published now, and whether it was published before.
    pub(super) fn next(&mut self, now: Instant) -> Option<(Delivery, bool)> {
        let found = self.ways.values_mut().find_map(|lane| {
            lane.until = lane.until.filter(|until| now < *until);
            if lane.until.is_some() || lane.unanswered >= lane.window {
                return None;
            }
            let (_, Waiting { delivery, was_published }) = lane.waiting.pop_first()?;
            lane.unanswered += 1;
            Some((delivery, was_published))
        })?;
        self.waiting -= 1;
        Some(found)
    }

    /// When the next pause ends.
    pub(super) fn wake(&self) -> Option<Instant> {
        self.ways.values().filter_map(|lane| lane.until).min()
    }

    /// Removes all waiting messages.
    pub(super) fn into_deliveries(self) -> impl Iterator<Item = Delivery> {
        self.ways.into_values().flat_map(|lane| lane.waiting.into_values()).map(|waiting| waiting.delivery)
    }

    /// Drops the waiting messages, or only those that were never published. Returns their tags
    /// and sizes.
    pub(super) fn release(&mut self, unpublished: bool) -> Vec<(u64, u64)> {
        let mut released = Vec::new();
        for lane in self.ways.values_mut() {
            lane.waiting.retain(|tag, waiting| {
                let stays = unpublished && waiting.was_published;
                if !stays {
                    released.push((*tag, waiting.delivery.size()));
                }
                stays
            });
        }
        self.waiting -= released.len();
        self.ways.retain(|_, lane| !lane.waiting.is_empty() || lane.unanswered > 0);
        released
    }
}
