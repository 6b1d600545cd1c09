//! The entry node's side of credit-based flow. It keeps each consumer's remaining credit in its
//! [`Flow`], so a claim gives the next leader exactly what is left (§6.8).

use warren_queue_messages::{ConsumerKey, Flow, ToLeader};

use super::{Consumer, QueueClient, Replies};
use crate::step::ToChannel;

impl Consumer {
    /// Counts deliveries from the leader against the credit.
    pub(super) fn spend(&mut self, deliveries: u32) {
        self.received = self.received.wrapping_add(deliveries);
        if let Some(flow) = &mut self.spec.flow {
            flow.credit = flow.credit.saturating_sub(deliveries);
        }
    }

    /// Undoes [`Self::spend`] for one delivery.
    pub(super) fn unspend(&mut self) {
        self.received = self.received.wrapping_sub(1);
        if let Some(flow) = &mut self.spec.flow {
            flow.credit = flow.credit.saturating_add(1);
        }
    }
}

impl QueueClient {
    /// Handles [`Local::Flow`](crate::step::Local::Flow).
    pub(super) fn on_flow(&mut self, key: ConsumerKey, credit: u32, unused: u32, drain: bool) {
        let left =
            self.consumers.get(&key.number).and_then(|consumer| consumer.spec.flow).map_or(0, |flow| flow.credit);
        self.set_flow(key, credit.saturating_sub(unused.saturating_sub(left)), drain);
    }

    fn set_flow(&mut self, key: ConsumerKey, credit: u32, drain: bool) {
        let Some(consumer) = self.consumers.get_mut(&key.number).filter(|c| !c.cancelled) else { return };
        let number = consumer.spec.flow.map_or(0, |flow| flow.number.wrapping_add(1));
        let flow = *consumer.spec.flow.insert(Flow { number, credit, drain });
        consumer.is_drained = false;
        self.just_granted = true;
        let received = consumer.received;
        self.send(ToLeader::Flow { consumer: key, received, flow });
    }

    /// Restores the credit for a delivery that was withdrawn before it reached the channel.
    pub(super) fn refund(&mut self, number: u64) {
        let Some(consumer) = self.consumers.get(&number).filter(|consumer| !consumer.is_drained) else { return };
        if let Some(flow) = consumer.spec.flow {
            self.set_flow(consumer.spec.key, flow.credit.saturating_add(1), flow.drain);
        }
    }

    /// The leader has ended the credit of this flow. A report on an earlier flow is outdated.
    pub(super) fn drained(&mut self, key: ConsumerKey, number: u32, replies: &mut Replies) {
        let Some(consumer) = self.consumers.get_mut(&key.number) else { return };
        if let Some(flow) = consumer.spec.flow.as_mut().filter(|flow| flow.drain && flow.number == number) {
            flow.credit = 0;
            flow.drain = false;
            consumer.is_drained = true;
            replies.push((key.connection, key.channel, ToChannel::Drained { consumer: key.number }));
        }
    }
}
