//! Forgets the numbered producers that have been idle for a day (§4.10). Kafka's clients take a new number whenever they
//! start, so most numbers are never used again.
//!
//! A producer's state has no time. The leader therefore compares the states once a day, and a failover restarts that.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use rustc_hash::FxHashSet;
use warren_message::Producer;
use warren_replication::notes::Note;
use warren_replication::step::Proposal;
use warren_types::Moment;

use crate::leader::Log;

/// The time between two comparisons, in microseconds. It is Kafka's default for `producer.id.expiration.ms`.
const INTERVAL: u64 = 86_400_000_000;

#[derive(Debug, Default)]
pub(super) struct IdleProducers {
    /// The hashes of the names and states at the last comparison.
    seen: FxHashSet<u64>,
    /// Set while the stream has numbered producers.
    due: Option<Moment>,
}

impl IdleProducers {
    pub(super) fn due_at(&self) -> Option<Moment> {
        self.due
    }

    /// If a comparison is due, removes the producers that have neither changed since the last one nor an open transaction.
    pub(super) fn expire(&mut self, log: &mut Log<'_>) {
        let now = log.clock.now;
        if self.due.is_some_and(|due| now < due) {
            return;
        }
        let Some(producers) = log.replica.newest_producers().filter(|all| all.count() > all.named()) else {
            *self = Self::default();
            return;
        };
        // A failover must not wait for the producers of all streams to be hashed.
        if self.due.replace(now.plus_micros(INTERVAL)).is_none() {
            return;
        }
        let earlier = std::mem::take(&mut self.seen);
        let mut idle = Vec::new();
        for (name, state) in producers.iter() {
            if state.open.is_none() && Producer::number_of(name).is_some() {
                let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((name, state));
                if earlier.contains(&hash) {
                    idle.push(name.clone());
                } else {
                    self.seen.insert(hash);
                }
            }
        }
        for name in idle {
            log.propose(Proposal::Note(Note::Producer { name, state: None }));
        }
    }
}
