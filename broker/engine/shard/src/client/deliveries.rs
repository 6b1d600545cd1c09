//! The path of deliveries through an entry node: from the leader to a channel, and back as written, settled or
//! returned.

use warren_message::Message;
use warren_queue::Cause;
use warren_queue_messages::{ConsumerKey, Delivery, ReadFrom, ToLeader};
use warren_replication::message::SettleReason;
use warren_types::{Offset, QueueId};

use super::held::HeldState;
use super::{QueueClient, Replies};
use crate::step::ToChannel;

pub(super) fn return_request(offsets: Vec<(Offset, u32)>, cause: Cause) -> ToLeader {
    ToLeader::Return { offsets, unused: cause.is_by_client(), is_excusable: cause.is_excusable() }
}

impl QueueClient {
    /// Reports to the leader that this many deliveries to a consumer are no longer in flight.
    pub(super) fn free_window(&mut self, number: u64, messages: u32) {
        let Some(consumer) = self.consumers.get_mut(&number) else { return };
        let before = u64::from(messages).min(consumer.unwritten_before);
        consumer.unwritten_before -= before;
        let now = (u64::from(messages) - before).min(consumer.unwritten);
        consumer.unwritten -= now;
        if consumer.written == 0 && now > 0 {
            self.wrote.push(number);
        }
        consumer.written += now as u32;
    }

    pub(super) fn written(&mut self, key: ConsumerKey, messages: u32) {
        self.free_window(key.number, messages);
        let Some(consumer) = self.consumers.get_mut(&key.number) else { return };
        let count = (messages as usize).min(consumer.unsettled.len());
        let settled: Vec<Offset> = consumer.unsettled.drain(..count).map(Offset).collect();
        if consumer.cancelled && consumer.unsettled.is_empty() {
            self.remove_consumer(key);
        }
        if !settled.is_empty() {
            self.settle(settled, SettleReason::Acked);
        }
    }

    /// A stream's consumer acknowledged messages, so the leader may send it as many more. It never holds any.
    pub(super) fn acknowledged(&mut self, key: ConsumerKey, messages: u32) {
        let Some(consumer) = self.consumers.get_mut(&key.number) else { return };
        let Some(reading) = &mut consumer.spec.reading else { return };
        reading.unacked = reading.unacked.saturating_sub(messages);
        self.send(ToLeader::Acknowledged { consumer: key, messages });
    }

    pub(super) fn settle(&mut self, mut offsets: Vec<Offset>, reason: SettleReason) {
        offsets.retain(|offset| self.held.start_leaving(offset.0, HeldState::Settling(reason)).is_some());
        if offsets.is_empty() || !self.attached {
            return;
        }
        // All acknowledgements of a turn travel in one message.
        if let Some(ToLeader::Settle { offsets: before, reason: other }) = self.out.last_mut()
            && *other == reason
        {
            before.append(&mut offsets);
            return;
        }
        self.out.push(ToLeader::Settle { offsets, reason });
    }

    /// Returns messages, on their client's request or on the broker's behalf.
    pub(super) fn returned(&mut self, offsets: Vec<Offset>, cause: Cause) {
        let offsets = self.without_outdated(offsets);
        self.requeue(offsets, cause);
    }

    /// Forgets messages, so that the leader makes them ready without counting their delivery.
    pub(super) fn release(&mut self, offsets: Vec<Offset>) {
        let mut released = Vec::new();
        for offset in self.without_outdated(offsets) {
            if let Some(held) = self.held.get(offset.0).filter(|held| held.state == HeldState::Held) {
                released.push((offset, held.count));
                self.held.remove(offset.0);
            }
        }
        self.send(ToLeader::Release { offsets: released });
    }

    /// If several local clients believe that they hold the same message, only the last return counts. An earlier one
    /// would take the message from its current holder.
    fn without_outdated(&mut self, mut offsets: Vec<Offset>) -> Vec<Offset> {
        if !self.outdated.is_empty() {
            offsets.retain(|offset| {
                let Some(others) = self.outdated.get_mut(&offset.0) else { return true };
                others.pop();
                if others.is_empty() {
                    self.outdated.remove(&offset.0);
                }
                false
            });
        }
        offsets
    }

    pub(super) fn requeue(&mut self, offsets: Vec<Offset>, cause: Cause) {
        let mut returns = Vec::with_capacity(offsets.len());
        for offset in offsets {
            if let Some(held) = self.held.start_leaving(offset.0, HeldState::Returning(cause)) {
                returns.push((offset, held.count + 1));
            }
        }
        if !returns.is_empty() {
            self.send(return_request(returns, cause));
        }
    }

    fn hold(&mut self, delivery: &Delivery) {
        let key = delivery.consumer;
        let offset = delivery.offset.0;
        if let Some(before) = self.held.hold(offset, key, delivery.count).filter(|held| held.state == HeldState::Held) {
            self.outdated.entry(offset).or_default().push(before.key);
        }
    }

    /// Records a delivery to a consumer with this prefetch, or to a get.
    pub(super) fn record_delivery(&mut self, delivery: &Delivery, prefetch: Option<usize>) {
        self.ack_delay.delivered(self.held.len(), prefetch, delivery.message.weight());
        self.hold(delivery);
        let key = delivery.consumer;
        let held = &self.held;
        let mine = |other: ConsumerKey| (other.connection, other.channel) == (key.connection, key.channel);
        let holds = |offset| held.get(offset).is_some_and(|held| mine(held.key));
        self.channels.record_delivery(key, delivery.offset.0, holds);
    }

    /// Returns a delivery whose consumer or get no longer exists.
    pub(super) fn return_undeliverable(&mut self, delivery: Delivery) {
        self.undeliverable += 1;
        self.hold(&delivery);
        self.requeue(vec![delivery.offset], Cause::Revoked);
    }

    pub(super) fn deliver(
        &mut self,
        (queue, counted, floor): (QueueId, bool, Offset),
        delivery: Delivery,
        replies: &mut Replies,
    ) {
        let key = delivery.consumer;
        let Some(consumer) = self.consumers.get_mut(&key.number).filter(|c| !c.cancelled) else {
            return self.return_undeliverable(delivery);
        };
        consumer.unwritten += 1;
        consumer.spend(1);
        if consumer.spec.no_ack {
            consumer.unsettled.push_back(delivery.offset.0);
        }
        // A prefetch of 0 means no limit, but a share of 0 does not.
        let limits = [consumer.spec.prefetch, consumer.spec.share.map_or(0, |share| share.limit.max(1))];
        let prefetch = limits.into_iter().filter(|limit| *limit > 0).min().unwrap_or(0);
        // Consumers with credit use AMQP 1.0, whose messages always carry the count.
        let counted = counted || consumer.spec.flow.is_some();
        self.record_delivery(&delivery, Some(prefetch as usize));
        let Delivery { offset, redelivered, reservation, count, message, .. } = delivery;
        let count = counted.then_some(count);
        let consumer = key.number;
        let event = ToChannel::Deliver { queue, consumer, offset, floor, redelivered, reservation, count, message };
        replies.push((key.connection, key.channel, event));
    }

    /// Passes messages on to a stream's consumer. They are not held: the next leader only has to
    /// know where the consumer continues and how many messages it has not acknowledged (§6.8).
    pub(super) fn read(
        &mut self,
        queue: QueueId,
        key: ConsumerKey,
        next: Offset,
        messages: Vec<(Offset, Message)>,
        replies: &mut Replies,
    ) {
        let Some(consumer) = self.consumers.get_mut(&key.number).filter(|c| !c.cancelled) else { return };
        let Some(reading) = &mut consumer.spec.reading else { return };
        reading.from = ReadFrom::Offset(next);
        if messages.is_empty() {
            return;
        }
        reading.unacked = reading.unacked.saturating_add(messages.len() as u32);
        consumer.unwritten += messages.len() as u64;
        consumer.spend(messages.len() as u32);
        let event = ToChannel::Read { queue, consumer: key.number, messages };
        replies.push((key.connection, key.channel, event));
    }
}
