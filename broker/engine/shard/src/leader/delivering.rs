//! Hands ready messages to gets and consumers.

use warren_message::BareFormat;
use warren_queue::Kind;
use warren_queue_messages::{Delivery, ToEntry};
use warren_replication::mutation::{self, Mutation};
use warren_replication::types::Offset;

use super::{Leader, Log, weight};
use crate::bodies::Budget;
use crate::step::TraceEvent;

impl Leader {
    pub(super) fn serve_gets(&mut self, log: &Log<'_>, budget: &mut Budget, bare: &BareFormat) {
        let Some(queue) = &mut self.queue else { return };
        let delayed = self.rules.kind == Kind::Delayed;
        while let Some(key) = self.questions.first_get() {
            let message = match if delayed { None } else { self.supply.next(queue, budget) } {
                Some((offset, message)) => {
                    let count = log.queue_state().count(offset);
                    let Some(got) = queue.get(key, weight(&message), count) else { return };
                    let redelivered = got.redelivered;
                    self.traces.delivered(bare, offset, &message, TraceEvent::Delivered { to: key, redelivered });
                    self.totals.delivered += 1;
                    self.totals.got += 1;
                    self.totals.redelivered += u64::from(redelivered);
                    let delivery = Delivery { consumer: key, offset, count, redelivered, reservation: None, message };
                    ToEntry::Got { delivery, ready: queue.counts().ready }
                }
                // There is a message, but it lies above the watermark or its body or its group is
                // still being read.
                None if !delayed && queue.head().is_some() => return,
                None if queue.has_groups() && self.intake.has_more() => return,
                None => {
                    self.totals.got_nothing += 1;
                    ToEntry::Empty { key, ready: 0 }
                }
            };
            self.questions.got();
            self.outboxes.to(key.process).answers.push(message);
        }
    }

    pub(super) fn deliver(&mut self, log: &Log<'_>, budget: &mut Budget, bare: &BareFormat) {
        let Some(queue) = &mut self.queue else { return };
        let floor = log.queue_state().live().first().map_or(log.queue_state().next_offset(), Offset);
        // Delayed messages are not delivered from here: they move to other queues.
        while queue.has_room() && self.rules.kind != Kind::Delayed {
            let Some((offset, message)) = self.supply.next(queue, budget) else { return };
            let count = log.queue_state().count(offset);
            let Some(given) = queue.deliver(weight(&message), count) else { return };
            let redelivered = given.redelivered && !mutation::on(Mutation::SayAgainAsNew);
            self.traces.delivered(bare, offset, &message, TraceEvent::Delivered { to: given.key, redelivered });
            self.totals.delivered += 1;
            self.totals.delivered_no_ack += u64::from(given.no_ack);
            self.totals.redelivered += u64::from(redelivered);
            let delivery = Delivery { consumer: given.key, offset, count, redelivered, reservation: None, message };
            let outbox = self.outboxes.to(given.key.process);
            outbox.deliveries.push(delivery);
            outbox.floor = floor;
        }
    }
}
