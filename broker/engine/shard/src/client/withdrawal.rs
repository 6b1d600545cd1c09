//! Takes back the replies of a turn during which the lease has expired (§6.7).

use warren_queue::Cause;
use warren_queue_messages::{Delivery, ToEntry, ToLeader};

use super::QueueClient;
use super::held::HeldState;
use crate::step::ToChannel;

impl QueueClient {
    /// Undoes the arrival of a remote leader's delivery, and returns it to be handled again with the next lease. Later
    /// deliveries may be in flight, which would overtake it if it returned to the queue. `None` if the reply is something
    /// else, or if this node has already reported the delivery's arrival to a leader.
    pub(crate) fn undo_delivery(&mut self, reply: &ToChannel) -> Option<ToEntry> {
        let ToChannel::Deliver { consumer, offset, floor, redelivered, reservation, ref message, .. } = *reply else {
            return None;
        };
        let held =
            *self.held.get(offset.0).filter(|held| held.state == HeldState::Held && held.key.number == consumer)?;
        let consumer = self.consumers.get_mut(&consumer).filter(|it| !it.cancelled && !it.is_drained)?;
        // Credit is granted and drained relative to the deliveries that have arrived.
        let has_new_credit = self.just_granted && consumer.spec.flow.is_some();
        if self.just_detached || has_new_credit || self.outdated.contains_key(&offset.0) {
            return None;
        }
        consumer.unspend();
        consumer.unwritten = consumer.unwritten.saturating_sub(1);
        consumer.unsettled.retain(|unsettled| *unsettled != offset.0);
        self.held.remove(offset.0);
        let delivery = Delivery {
            consumer: held.key,
            offset,
            count: held.count,
            redelivered,
            reservation,
            message: message.clone(),
        };
        Some(ToEntry::Deliver { deliveries: vec![delivery], floor })
    }

    /// Returns a report on a share to be handled again, after the undone deliveries that have used the share. `None` if
    /// the reply is something else.
    pub(crate) fn undo_report(&self, reply: &ToChannel) -> Option<ToEntry> {
        let ToChannel::Demand { consumer, limit, has_backlog } = *reply else { return None };
        let consumer = self.consumers.get(&consumer)?.spec.key;
        Some(ToEntry::Demand { consumer, limit, has_backlog })
    }

    /// Withdraws a reply: its message is returned, or its query is repeated. Returns false if the reply needs no lease or is
    /// not this queue's.
    pub(crate) fn withdraw_reply(&mut self, reply: &ToChannel, is_remote: bool) -> bool {
        match reply {
            ToChannel::Deliver { consumer, offset, .. } => {
                self.refund(*consumer);
                if let Some(consumer) = self.consumers.get_mut(consumer) {
                    consumer.unsettled.retain(|unsettled| *unsettled != offset.0);
                }
                // It is never written, so it would otherwise occupy the leader's window forever.
                self.free_window(*consumer, 1);
                // A release keeps the message's place and count. But a remote leader may have sent later messages
                // already, and a message that they overtake must be marked as redelivered.
                if is_remote {
                    self.requeue(vec![*offset], Cause::Revoked);
                } else {
                    self.release(vec![*offset]);
                }
                true
            }
            ToChannel::Got { found: Some((offset, ..)), .. } => {
                let key = self.held.get(offset.0).map(|held| held.key);
                self.release(vec![*offset]);
                if let Some(key) = key {
                    self.wait_for(key);
                    self.send(ToLeader::Get { key });
                }
                true
            }
            ToChannel::Got { get, found: None, .. } => {
                let Some(key) = self.just_empty.iter().find(|key| key.number == *get).copied() else { return false };
                self.wait_for(key);
                self.send(ToLeader::Get { key });
                true
            }
            ToChannel::Purged { request, .. } | ToChannel::Counted { request, .. } => {
                let found = self.just_answered.iter().find(|(_, query)| query.request == *request);
                let Some((number, query)) = found.cloned() else { return false };
                self.send_query(number, query);
                true
            }
            _ => false,
        }
    }
}
