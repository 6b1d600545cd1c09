//! Collects one connection's requests to queues while its socket is read, to pass them to the shards together.

use rustc_hash::FxHashMap;
use warren_message::Message;
use warren_queue_messages::ConsumerKey;
use warren_replication::message::SettleReason;
use warren_shard::step::Local;
use warren_types::{Offset, QueueId, Session};

/// Requests to queues, in order. Requests of one kind to one queue are merged.
#[derive(Debug, Default)]
pub struct Batch {
    requests: Vec<(QueueId, Local)>,
    /// The index of the request into which the next one of the same queue and kind may be merged.
    open: FxHashMap<(QueueId, Kind), usize>,
    /// The same for the latest request. It enters `open` only when a different one follows, so most reads need no map.
    last: Option<((QueueId, Kind), usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Publish(u16),
    Settle(SettleReason),
    Return,
    Requeue,
    Release,
    Written(u64),
    Credit(u64),
}

impl Batch {
    /// Adds a publish. A channel's session must not change within a batch, except across [`Batch::push`].
    #[inline]
    pub fn publish(&mut self, queue: QueueId, session: Session, sequence: u64, message: Message) {
        let request = self
            .merge_target(queue, Kind::Publish(session.channel), || Local::Publish { session, messages: Vec::new() });
        if let Local::Publish { messages, .. } = request {
            messages.push((sequence, message));
        }
    }

    /// Settles a message.
    pub fn settle(&mut self, queue: QueueId, offset: Offset, reason: SettleReason) {
        let request = self.merge_target(queue, Kind::Settle(reason), || Local::Settle(Vec::new(), reason));
        if let Local::Settle(offsets, _) = request {
            offsets.push(offset);
        }
    }

    /// Returns a message to its queue after a failed delivery.
    pub fn give_back(&mut self, queue: QueueId, offset: Offset) {
        let request = self.merge_target(queue, Kind::Return, || Local::Return(Vec::new()));
        if let Local::Return(offsets) = request {
            offsets.push(offset);
        }
    }

    /// Returns a message to its queue without reporting a failure.
    pub fn requeue(&mut self, queue: QueueId, offset: Offset) {
        if let Local::Requeue(offsets) = self.merge_target(queue, Kind::Requeue, || Local::Requeue(Vec::new())) {
            offsets.push(offset);
        }
    }

    /// Returns a message to its queue without counting its delivery.
    pub fn release(&mut self, queue: QueueId, offset: Offset) {
        if let Local::Release(offsets) = self.merge_target(queue, Kind::Release, || Local::Release(Vec::new())) {
            offsets.push(offset);
        }
    }

    /// Reports deliveries of a consumer that were written to the client.
    pub fn written(&mut self, queue: QueueId, consumer: ConsumerKey, messages: u32) {
        let request = self.merge_target(queue, Kind::Written(consumer.number), || Local::Written(consumer, 0));
        if let Local::Written(_, sum) = request {
            *sum += messages;
        }
    }

    /// Reports an acknowledgement by a consumer of a stream.
    pub fn credit(&mut self, queue: QueueId, consumer: ConsumerKey) {
        let request = self.merge_target(queue, Kind::Credit(consumer.number), || Local::Acknowledged(consumer, 0));
        if let Local::Acknowledged(_, sum) = request {
            *sum += 1;
        }
    }

    /// Adds any other request. Later requests are never merged into ones before it.
    pub fn push(&mut self, queue: QueueId, request: Local) {
        self.open.clear();
        self.last = None;
        self.requests.push((queue, request));
    }

    /// Whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Takes all requests out.
    pub fn take(&mut self) -> Vec<(QueueId, Local)> {
        self.open.clear();
        self.last = None;
        std::mem::take(&mut self.requests)
    }

    fn merge_target(&mut self, queue: QueueId, kind: Kind, new: impl FnOnce() -> Local) -> &mut Local {
        let key = (queue, kind);
        let index = match self.last {
            Some((last, index)) if last == key => index,
            last => {
                if let Some((last, index)) = last {
                    self.open.insert(last, index);
                }
                self.open.get(&key).copied().unwrap_or_else(|| {
                    self.requests.push((queue, new()));
                    self.requests.len() - 1
                })
            }
        };
        self.last = Some((key, index));
        &mut self.requests[index].1
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use warren_types::{Boot, Incarnation, NodeId, Process};

    use super::*;

    fn session(channel: u16) -> Session {
        let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
        Session::new(process, 1, channel, 0)
    }

    #[test]
    fn publishes_of_a_channel_to_a_queue_share_a_request_and_keep_their_order() {
        let mut batch = Batch::default();
        for (queue, channel, sequence) in [(1, 1, 1), (2, 1, 2), (1, 1, 3), (1, 2, 1), (1, 1, 4)] {
            batch.publish(QueueId(queue), session(channel), sequence, Message::default());
        }
        let requests: Vec<(u64, u16, Vec<u64>)> = batch
            .take()
            .into_iter()
            .map(|(queue, request)| match request {
                Local::Publish { session, messages } => {
                    (queue.0, session.channel, messages.iter().map(|(sequence, _)| *sequence).collect())
                }
                other => panic!("unexpected {other:?}"),
            })
            .collect();
        assert_eq!(requests, [(1, 1, vec![1, 3, 4]), (2, 1, vec![2]), (1, 2, vec![1])]);
        assert!(batch.is_empty());
    }

    #[test]
    fn requests_are_not_merged_across_another_request() {
        let mut batch = Batch::default();
        batch.settle(QueueId(1), Offset(1), SettleReason::Acked);
        batch.push(QueueId(1), Local::Count { connection: 1, channel: 1, request: 9 });
        batch.settle(QueueId(1), Offset(2), SettleReason::Acked);
        batch.give_back(QueueId(1), Offset(3));
        batch.settle(QueueId(1), Offset(3), SettleReason::Rejected);
        batch.settle(QueueId(1), Offset(4), SettleReason::Acked);
        let requests = batch.take();
        assert_eq!(requests.len(), 5);
        assert!(matches!(&requests[2].1, Local::Settle(offsets, _) if offsets == &[Offset(2), Offset(4)]));
        assert!(matches!(&requests[4].1, Local::Settle(offsets, SettleReason::Rejected) if offsets == &[Offset(3)]));
    }
}
