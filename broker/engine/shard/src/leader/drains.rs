//! Consumers that have asked their leader to use up their credit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_queue_messages::{ConsumerKey, Flow, ToEntry};

use crate::leader::Outboxes;

/// Each draining consumer with the number of its flow.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Drains(BTreeMap<ConsumerKey, u32>);

impl Drains {
    /// A new flow replaces the consumer's previous one.
    pub(crate) fn update(&mut self, consumer: ConsumerKey, flow: &Flow) {
        _ = if flow.drain { self.0.insert(consumer, flow.number) } else { self.0.remove(&consumer) };
    }

    pub(crate) fn consumers(&self) -> impl Iterator<Item = &ConsumerKey> {
        self.0.keys()
    }

    /// Reports the consumers for which `drain` returns that no credit is left.
    pub(crate) fn report(&mut self, outboxes: &mut Outboxes, mut drain: impl FnMut(&ConsumerKey) -> bool) {
        for (consumer, flow) in self.0.extract_if(.., |consumer, _| drain(consumer)) {
            // Answers follow the deliveries of this turn, as the report has to.
            outboxes.to(consumer.process).answers.push(ToEntry::Drained { consumer, flow });
        }
    }
}
