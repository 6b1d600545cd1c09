//! Mandatory publishes that change messages in a delayed-message exchange. Such a publish is returned
//! to the client if no such message waits, and is then confirmed, like one that reaches no queue.

use std::collections::BTreeMap;

use bytes::Bytes;
use warren_amqp::ShortStr;
use warren_replication::message::Message;
use warren_replication::types::QueueId;

use super::Channel;
use super::publish::give_back;
use crate::connection::context::Context;
use crate::connection::fault::Fault;

/// Publishes that may have to be returned, until they are answered. They count against the
/// connection's budget as long.
#[derive(Debug, Default)]
pub(super) struct Orders(BTreeMap<u64, Message>);

impl Orders {
    pub(super) fn sent(&mut self, sequence: u64, message: Message) {
        self.0.insert(sequence, message);
    }

    /// These publishes are answered.
    pub(super) fn answered(&mut self, ranges: &[(u64, u64)]) {
        if !self.0.is_empty() {
            self.0.retain(|sequence, _| !ranges.iter().any(|(first, last)| (*first..=*last).contains(sequence)));
        }
    }

    fn take(&mut self, (first, last): (u64, u64)) -> Vec<Message> {
        let sequences: Vec<u64> = self.0.range(first..=last).map(|(sequence, _)| *sequence).collect();
        sequences.into_iter().filter_map(|sequence| self.0.remove(&sequence)).collect()
    }
}

impl Channel {
    /// Handles the answer to publishes that found no message to change.
    ///
    /// # Errors
    /// See [`Channel::on_answered`].
    pub(super) fn on_missed(&mut self, ctx: &mut Context, queue: QueueId, ranges: &[(u64, u64)]) -> Result<(), Fault> {
        for range in ranges {
            for message in self.orders.take(*range) {
                self.tell(ctx, |tally| tally.returned += 1);
                let (exchange, routing_key) = (short(&message.exchange), short(&message.routing_key));
                give_back(ctx, self.number, exchange, routing_key, &message.properties, &message.body);
            }
        }
        self.on_answered(ctx, queue, ranges, true)
    }
}

/// A name that came in a short string.
fn short(text: &Bytes) -> ShortStr {
    ShortStr::truncated(&String::from_utf8_lossy(text))
}
