//! The single function that sends a message to a client, and the loops for gets and for consumers without a selector.

use warren_message::Message;
use warren_queue::Delivered;
use warren_queue_messages::{ConsumerKey, Delivery, ToEntry};
use warren_types::{Offset, mutate};

use super::Context;
use crate::bodies::Destination;
use crate::leader::queue::Shared;
use crate::leader::weight;
use crate::step::TraceEvent;

/// The kind of client that receives a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receiver {
    Consumer,
    Get,
    Browser,
    /// A link of another site (§4.9).
    Site,
}

impl Context<'_, '_> {
    /// Traces, counts, annotates and sends a message that was assigned to a client. `count` is its delivery count.
    #[inline]
    pub(super) fn deliver(&mut self, receiver: Receiver, to: Delivered<ConsumerKey>, count: u32, mut message: Message) {
        let Shared { common, queue, rules, annotations, traces, .. } = &mut *self.shared;
        let state = self.log.queue_state();
        let codec = self.cluster.settings.codec;
        let consumer = to.key;
        let offset = Offset(to.offset);
        let redelivered = to.redelivered;
        mutate!(SayAgainAsNew: let redelivered = false);
        traces.delivered(offset, &message, TraceEvent::Delivered { to: consumer, redelivered });
        common.totals.delivered += 1;
        common.totals.delivered_no_ack += u64::from(to.no_ack);
        common.totals.got += u64::from(receiver == Receiver::Get);
        common.totals.redelivered += u64::from(redelivered);
        annotations.apply(offset, &mut message, rules, state, codec);
        let outbox = common.outboxes.to(consumer.process);
        let reservation = if receiver == Receiver::Site { state.reserved().reservation(offset.0) } else { None };
        let delivery = Delivery { consumer, offset, count, redelivered, reservation, message };
        match receiver {
            Receiver::Consumer | Receiver::Site => {
                // The floor only rises, so that of the first delivery holds for the others.
                if outbox.deliveries.is_empty() {
                    outbox.floor = state.live().first().map_or(state.next_offset(), Offset);
                }
                outbox.deliveries.push(delivery);
            }
            Receiver::Get => {
                outbox.answers.push(ToEntry::Got { delivery: Box::new(delivery), ready: queue.counts().ready })
            }
            Receiver::Browser => outbox.read(consumer, offset.0 + 1, Vec::new()).push((offset, delivery.message)),
        }
    }

    /// Takes the next message out of the cache, with its delivery count. `None` if none may be delivered, or its body
    /// has to be read first.
    #[inline]
    fn take_head(&mut self) -> Option<(Message, u32)> {
        let offset = self.shared.queue.deliverable()?;
        let message = self.shared.bodies.take(offset, Destination::Consumers, self.budget)?;
        Some((message, self.log.queue_state().count(Offset(offset))))
    }

    /// Answers the gets that are due, in order.
    pub(super) fn serve_gets(&mut self) {
        if self.shared.intake.awaits_bucket() {
            return;
        }
        // The messages of a delay queue go only to their exchange.
        let has_messages = !self.shared.is_delay_queue() && !self.shared.rules.paused;
        while let Some(key) = self.shared.queries.first_get() {
            if has_messages && let Some((message, count)) = self.take_head() {
                let Some(to) = self.shared.queue.get(key, weight(&message), count) else { return };
                self.deliver(Receiver::Get, to, count, message);
            } else if has_messages && self.shared.queue.head().is_some() || self.shared.intake.has_more() {
                // A message lies above the watermark, or its body or its metadata is still being read.
                return;
            } else {
                self.shared.common.totals.got_nothing += 1;
                self.shared.common.outboxes.to(key.process).answers.push(ToEntry::Empty { key, ready: 0 });
            }
            self.shared.queries.pop_get();
        }
    }

    /// Serves the consumers without a selector.
    pub(super) fn serve_consumers(&mut self) {
        if !self.shared.is_delay_queue() {
            while self.deliver_head().is_some() {}
        }
    }

    /// Delivers the next message to a consumer without a selector. `None` if that is not possible now.
    #[inline]
    pub(super) fn deliver_head(&mut self) -> Option<()> {
        if !self.shared.queue.has_room() {
            return None;
        }
        let (message, count) = self.take_head()?;
        let to = self.shared.queue.deliver(weight(&message), count)?;
        self.deliver(Receiver::Consumer, to, count, message);
        Some(())
    }
}
