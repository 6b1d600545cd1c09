//! Retries the messages that the target refused, for example because a queue is full. Requeuing them at the source
//! would cause a redelivery loop. Does no I/O.
//!
//! Messages with the same exchange and routing key share a *route*. They stay in order per route, and a blocked route
//! does not delay the others.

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
type Route = (ShortStr, ShortStr);

fn route(delivery: &Delivery) -> Route {
    (delivery.exchange.clone(), delivery.routing_key.clone())
}

/// The routes on which messages were refused.
#[derive(Debug, Default)]
pub(super) struct RetryBacklog {
    routes: BTreeMap<Route, Lane>,
    waiting: usize,
}

/// The backlog of one route.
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
    retry_at: Option<Instant>,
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

    pub(super) fn deliveries_mut(&mut self) -> impl Iterator<Item = &mut Delivery> {
        self.routes.values_mut().flat_map(|lane| lane.waiting.values_mut()).map(|waiting| &mut waiting.delivery)
    }

    /// Appends a message to its route's backlog. Returns the message if the route has none.
    pub(super) fn join(&mut self, delivery: Delivery) -> Option<Delivery> {
        if self.routes.is_empty() {
            return Some(delivery);
        }
        match self.routes.get_mut(&route(&delivery)) {
            Some(lane) => {
                self.waiting += 1;
                lane.waiting.insert(delivery.tag, Waiting { delivery: delivery.detached(), was_published: false });
                None
            }
            None => Some(delivery),
        }
    }

    /// Records a refusal. `number` is the sequence number of the publish, and `next` that of the next publish.
    pub(super) fn refused(&mut self, delivery: &Delivery, number: u64, next: u64, is_retry: bool, now: Instant) {
        let lane = self.routes.entry(route(delivery)).or_insert_with(|| Lane {
            waiting: BTreeMap::new(),
            window: 1,
            unanswered: 0,
            since: 0,
            delays: BACKOFF.build(),
            retry_at: None,
        });
        lane.waiting.insert(delivery.tag, Waiting { delivery: delivery.detached(), was_published: true });
        self.waiting += 1;
        lane.unanswered -= usize::from(is_retry);
        lane.window = 1;
        // Messages that were in flight at the last refusal fail for the same reason, and do not increase the delay.
        if number >= lane.since {
            lane.retry_at = lane.delays.next().map(|delay| now + delay);
            lane.since = next;
        }
    }

    /// The target confirmed a message.
    pub(super) fn taken(&mut self, delivery: &Delivery, number: u64, is_retry: bool) {
        if self.routes.is_empty() {
            return;
        }
        let route = route(delivery);
        let Some(lane) = self.routes.get_mut(&route) else { return };
        lane.delays = BACKOFF.build();
        lane.unanswered -= usize::from(is_retry);
        if number >= lane.since {
            lane.window += 1;
        }
        if lane.waiting.is_empty() && lane.unanswered == 0 {
            self.routes.remove(&route);
        }
    }

    /// The next message that may be published now, and whether it was published before.
    pub(super) fn next(&mut self, now: Instant) -> Option<(Delivery, bool)> {
        let found = self.routes.values_mut().find_map(|lane| {
            lane.retry_at = lane.retry_at.filter(|retry_at| now < *retry_at);
            if lane.retry_at.is_some() || lane.unanswered >= lane.window {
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
        self.routes.values().filter_map(|lane| lane.retry_at).min()
    }

    /// Removes all waiting messages.
    pub(super) fn into_deliveries(self) -> impl Iterator<Item = Delivery> {
        self.routes.into_values().flat_map(|lane| lane.waiting.into_values()).map(|waiting| waiting.delivery)
    }

    /// Drops the waiting messages, or only those that were never published. Returns their tags
    /// and sizes.
    pub(super) fn release(&mut self, unpublished: bool) -> Vec<(u64, u64)> {
        let mut released = Vec::new();
        for lane in self.routes.values_mut() {
            lane.waiting.retain(|tag, waiting| {
                let stays = unpublished && waiting.was_published;
                if !stays {
                    released.push((*tag, waiting.delivery.size()));
                }
                stays
            });
        }
        self.waiting -= released.len();
        self.routes.retain(|_, lane| !lane.waiting.is_empty() || lane.unanswered > 0);
        released
    }
}
