//! Passes the requests and replies of partitioned queues through their [`Partitioned`].
//!
//! Replies of partitions are set aside during a turn, because the lease check may still withdraw them. Merging them
//! can cause further requests, which begin the next turn.

use warren_types::QueueId;

use super::Shard;
use crate::client::{ClientRequest, Replies};
use crate::local_queue::LocalQueue;
use crate::partitioned::{Context, Partitioned};
use crate::step::{Effects, Local, QueueInfo, ToChannel};

impl Shard {
    /// Completes the effects of a turn with the replies of partitioned queues. Call it after the lease check, and
    /// read [`Shard::due`] afterwards.
    pub fn merge_partitions(&mut self, effects: &mut Effects) {
        if self.partitioned.is_empty() {
            return;
        }
        // A channel treats a cancelled consumer's messages as requeued, so it must have received all of them.
        let cancellations = |(_, (.., event)): &mut (_, (_, _, _))| matches!(event, ToChannel::Cancelled { .. });
        let cancellations: Vec<_> = self.unmerged.extract_if(.., cancellations).collect();
        let now = self.cluster.now;
        let settings = &self.cluster.settings;
        for (partition, (connection, channel, event)) in self.unmerged.drain(..).chain(cancellations) {
            let queue = partition.base();
            let Some(partitioned) = self.partitioned.get_mut(&queue) else { continue };
            let mut ctx =
                Context { queue, now, settings, requests: &mut self.to_partitions, replies: &mut effects.replies };
            partitioned.reply(partition.partition(), (connection, channel), event, &mut ctx);
        }
        // A deleted queue answers every request in the turn that brings it.
        if self.to_partitions.is_empty() {
            for queue in self.deleted_partitioned.drain(..) {
                self.partitioned.remove(&queue);
            }
        }
    }

    /// Handles a request of a channel.
    pub(super) fn request(&mut self, queue: QueueId, local: Local, effects: &mut Effects) {
        let Some(partitioned) = self.partitioned.get_mut(&queue.base()) else {
            return self.client_request(queue, ClientRequest::Local(local), effects);
        };
        // A partition has already cancelled the consumer and requeued its messages. The merge must still find the
        // consumer, to do the same in the other partitions and to inform the channel.
        if let Local::Cancel(key) = &local
            && self.unmerged.iter().any(|(_, (.., event))| *event == ToChannel::Cancelled { consumer: key.number })
        {
            return;
        }
        let now = self.cluster.now;
        let settings = &self.cluster.settings;
        let requests = &mut self.to_partitions;
        let replies = &mut effects.replies;
        partitioned.request(
            queue.partition(),
            local,
            &mut Context { queue: queue.base(), now, settings, requests, replies },
        );
        self.send_to_partitions(effects);
    }

    pub(super) fn send_to_partitions(&mut self, effects: &mut Effects) {
        let mut requests = std::mem::take(&mut self.to_partitions);
        for (partition, request) in requests.drain(..) {
            self.client_request(partition, request, effects);
        }
        self.to_partitions = requests;
    }

    /// Whether requests to partitions wait for the next turn, which is then due immediately.
    #[must_use]
    pub fn has_partition_requests(&self) -> bool {
        !self.to_partitions.is_empty()
    }

    /// Follows the catalog's entry of a queue that may be partitioned.
    pub(super) fn assign_partition(&mut self, info: &QueueInfo, effects: &mut Effects) {
        if !info.rules.partition.is_partitioned() {
            return;
        }
        let queue = info.queue.base();
        let queues = &self.queues;
        let client = |partition| queues.get(&queue.with_partition(partition)).and_then(LocalQueue::client);
        let partitioned =
            self.partitioned.entry(queue).or_insert_with(|| Partitioned::new(info.rules.clone(), client(0)));
        let now = self.cluster.now;
        let settings = &self.cluster.settings;
        let mut ctx =
            Context { queue, now, settings, requests: &mut self.to_partitions, replies: &mut effects.replies };
        partitioned.assigned(info, self.cluster.me.node, client, &mut ctx);
        self.send_to_partitions(effects);
    }

    pub(super) fn delete_partition(&mut self, queue: QueueId) {
        if let Some(partitioned) = self.partitioned.get_mut(&queue.base()) {
            partitioned.deleted(queue.partition());
            self.deleted_partitioned.extend(partitioned.is_deleted().then_some(queue.base()));
        }
    }

    /// Sets the replies from this index on aside, if they come from a partition.
    #[inline]
    pub(super) fn set_aside(&mut self, queue: QueueId, replies: &mut Replies, from: usize) {
        if replies.len() > from && self.partitioned.contains_key(&queue.base()) {
            self.unmerged.extend(replies.drain(from..).map(|reply| (queue, reply)));
        }
    }
}
