//! Hands ready messages to gets and consumers.

use warren_message::{Codec, Message};
use warren_queue::{Delivered, Kind};
use warren_queue_messages::{ConsumerKey, Delivery, ToEntry};
use warren_replication::mutation::{self, Mutation};
use warren_replication::types::Offset;

use super::{Leader, Log, weight};
use crate::bodies::Budget;
use crate::step::TraceEvent;

impl Leader {
    pub(super) fn serve_gets(&mut self, log: &Log<'_>, budget: &mut Budget, codec: &dyn Codec) {
        let Some(queue) = &mut self.queue else { return };
        let delayed = self.rules.kind == Kind::Delayed;
        while let Some(key) = self.queries.first_get() {
            let message = match if delayed { None } else { self.supply.next(queue, budget) } {
                Some((offset, mut message)) => {
                    let count = log.queue_state().count(offset);
                    let Some(got) = queue.get(key, weight(&message), count) else { return };
                    self.annotations.apply(offset, &mut message, log.queue_state(), codec);
                    let redelivered = got.redelivered;
                    self.traces.delivered(codec, offset, &message, TraceEvent::Delivered { to: key, redelivered });
                    self.totals.delivered += 1;
                    self.totals.got += 1;
                    self.totals.redelivered += u64::from(redelivered);
                    let delivery = Delivery { consumer: key, offset, count, redelivered, reservation: None, message };
                    ToEntry::Got { delivery, ready: queue.counts().ready }
                }
                // There is a message, but it lies above the watermark or its body or its metadata is
                // still being read.
                None if !delayed && queue.head().is_some() => return,
                None if self.intake.has_more() => return,
                None => {
                    self.totals.got_nothing += 1;
                    ToEntry::Empty { key, ready: 0 }
                }
            };
            self.queries.pop_get();
            self.outboxes.to(key.process).answers.push(message);
        }
    }

    /// Serves the consumers without a selector.
    pub(super) fn deliver(&mut self, log: &Log<'_>, budget: &mut Budget, codec: &dyn Codec) {
        // Delayed messages are not delivered from here: they move to other queues.
        if self.rules.kind != Kind::Delayed {
            while self.deliver_head(log, budget, codec).is_some() {}
        }
    }

    /// Delivers the next message to a consumer without a selector. `None` if that is not possible now.
    #[inline]
    pub(super) fn deliver_head(&mut self, log: &Log<'_>, budget: &mut Budget, codec: &dyn Codec) -> Option<()> {
        let queue = self.queue.as_mut().filter(|queue| queue.has_room())?;
        let (offset, message) = self.supply.next(queue, budget)?;
        let count = log.queue_state().count(offset);
        let given = queue.deliver(weight(&message), count)?;
        self.send_delivery(given, count, message, log, codec);
        Some(())
    }

    #[inline]
    pub(super) fn send_delivery(
        &mut self,
        given: Delivered<ConsumerKey>,
        count: u32,
        mut message: Message,
        log: &Log<'_>,
        codec: &dyn Codec,
    ) {
        let (offset, redelivered) = (Offset(given.offset), given.redelivered && !mutation::on(Mutation::SayAgainAsNew));
        self.traces.delivered(codec, offset, &message, TraceEvent::Delivered { to: given.key, redelivered });
        self.totals.delivered += 1;
        self.totals.delivered_no_ack += u64::from(given.no_ack);
        self.totals.redelivered += u64::from(redelivered);
        self.annotations.apply(offset, &mut message, log.queue_state(), codec);
        let outbox = self.outboxes.to(given.key.process);
        // Messages only leave the queue, so the floor of the first delivery holds for the others.
        if outbox.deliveries.is_empty() {
            outbox.floor = log.queue_state().live().first().map_or(log.queue_state().next_offset(), Offset);
        }
        outbox.deliveries.push(Delivery {
            consumer: given.key,
            offset,
            count,
            redelivered,
            reservation: None,
            message,
        });
    }
}
