//! Finds the messages for which the target closes the connection, and keeps them from blocking the others. Does no I/O.
//!
//! After such a close, every message that was in flight is a *suspect* and is published alone. A message that fails alone is
//! *parked*: it stays unacknowledged at the source, and becomes a suspect again after a pause. If too many are parked, only
//! the delivery tags of further ones are kept, and the source has to deliver them again once the parked ones have passed.

use std::collections::VecDeque;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use tokio::time::Instant;

use super::ends::Delivery;

/// The limits on the parked messages that are kept in memory.
const MAX_PARKED: usize = 100;
const MAX_PARKED_BYTES: u64 = 256 << 20;
/// The delays between retries. Each retry costs a new connection.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(1))
    .with_max_delay(Duration::from_secs(60))
    .without_max_times();

#[derive(Debug, Default)]
pub(super) struct Quarantine {
    suspects: VecDeque<Delivery>,
    parked: Vec<Delivery>,
    /// The tags of parked messages whose contents were dropped.
    dropped: Vec<u64>,
    delays: Option<ExponentialBackoff>,
    retry_at: Option<Instant>,
}

impl Quarantine {
    pub(super) fn len(&self) -> usize {
        self.suspects.len() + self.parked()
    }

    pub(super) fn parked(&self) -> usize {
        self.parked.len() + self.dropped.len()
    }

    /// The size of its messages in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.suspects.iter().chain(&self.parked).map(Delivery::size).sum()
    }

    pub(super) fn deliveries_mut(&mut self) -> impl Iterator<Item = &mut Delivery> {
        self.suspects.iter_mut().chain(&mut self.parked)
    }

    pub(super) fn suspect(&mut self, deliveries: impl IntoIterator<Item = Delivery>) {
        self.suspects.extend(deliveries);
        self.suspects.make_contiguous().sort_unstable_by_key(|delivery| delivery.tag);
    }

    /// Parks a message. Returns false if its contents were dropped.
    pub(super) fn park(&mut self, delivery: &Delivery, now: Instant) -> bool {
        if self.parked.len() >= MAX_PARKED || self.parked.iter().map(Delivery::size).sum::<u64>() >= MAX_PARKED_BYTES {
            self.dropped.push(delivery.tag);
            return false;
        }
        self.parked.push(delivery.detached());
        if self.retry_at.is_none() {
            self.retry_at = self.delays.get_or_insert_with(|| BACKOFF.build()).next().map(|delay| now + delay);
        }
        true
    }

    /// Whether a suspect has to be published before any other message.
    pub(super) fn has_suspects(&mut self, now: Instant) -> bool {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.suspects.extend(self.parked.drain(..));
        }
        !self.suspects.is_empty()
    }

    /// Whether it has messages, but the contents of none.
    pub(super) fn has_only_tags(&self) -> bool {
        !self.dropped.is_empty() && self.dropped.len() == self.len()
    }

    pub(super) fn next_suspect(&mut self) -> Option<Delivery> {
        self.suspects.pop_front()
    }

    /// When the parked messages are retried.
    pub(super) const fn wake(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Drops all messages, and returns their tags and sizes.
    pub(super) fn release(&mut self) -> Vec<(u64, u64)> {
        let Self { suspects, parked, dropped, .. } = std::mem::take(self);
        let kept = suspects.into_iter().chain(parked).map(|delivery| (delivery.tag, delivery.size()));
        kept.chain(dropped.into_iter().map(|tag| (tag, 0))).collect()
    }
}
