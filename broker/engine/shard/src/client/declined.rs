//! The messages that consumers of this node have declined. No log records them: they concern only those consumers, so
//! every claim repeats them until the messages are settled.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_queue::Cause;
use warren_queue_messages::{ConsumerKey, Declined, ToLeader};
use warren_types::Offset;

use super::QueueClient;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct DeclinedMessages(BTreeMap<ConsumerKey, BTreeSet<Offset>>);

impl DeclinedMessages {
    /// These messages have left the queue.
    #[inline]
    pub(super) fn settled(&mut self, settled: &[Offset]) {
        self.0.retain(|_, offsets| {
            settled.iter().for_each(|offset| _ = offsets.remove(offset));
            !offsets.is_empty()
        });
    }

    pub(super) fn forget(&mut self, consumer: &ConsumerKey) {
        self.0.remove(consumer);
    }

    /// The list for a claim.
    pub(super) fn all(&self) -> Vec<Declined> {
        let listed = self.0.iter().map(|(key, offsets)| (*key, offsets.iter().copied().collect()));
        listed.map(|(consumer, offsets)| Declined { consumer, offsets }).collect()
    }
}

impl QueueClient {
    /// Requeues messages for all consumers but this one.
    pub(super) fn decline(&mut self, consumer: ConsumerKey, offsets: Vec<Offset>, is_counted: bool) {
        if self.consumers.get(&consumer.number).is_some_and(|known| !known.cancelled) {
            self.declined.0.entry(consumer).or_default().extend(&offsets);
            self.send(ToLeader::Decline(Declined { consumer, offsets: offsets.clone() }));
        }
        if is_counted { self.returned(offsets, Cause::Failed) } else { self.release(offsets) }
    }
}
