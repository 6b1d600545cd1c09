//! Takes back the effects of a turn during which the lease has expired (§6.7).

use rustc_hash::FxHashMap;
use warren_queue_messages::QueueMessage;
use warren_types::{Moment, QueueId};

use super::{Shard, touch};
use crate::local_queue::needs_lease;
use crate::step::{Effects, ToChannel};

impl Shard {
    /// Removes everything that needs a lease from the effects of a turn, because the lease expired before they were
    /// sent. Messages for peers are sent once the node has a lease again and still leads. Deliveries to this
    /// node's clients wait for the next lease too, or return to their queue.
    pub fn lease_lost(&mut self, now: Moment, effects: &mut Effects) {
        self.cluster.lease = now.min(self.cluster.lease);
        self.hold_back_messages(effects);
        self.withdraw_replies(effects);
        self.withdraw_unmerged();
        effects.leased = false;
    }

    fn hold_back_messages(&mut self, effects: &mut Effects) {
        for (to, queue, message) in std::mem::take(&mut effects.messages) {
            match message {
                QueueMessage::ToEntry(_, message) if needs_lease(&message) => {
                    let Some(local) = self.queues.get_mut(&queue) else { continue };
                    local.hold_back(to, message);
                    touch(local, queue, &mut self.touched);
                }
                message => effects.messages.push((to, queue, message)),
            }
        }
    }

    fn withdraw_replies(&mut self, effects: &mut Effects) {
        let all = self.queues();
        // A report does not name its queue. Only one that follows a withdrawn delivery of its consumer has to wait.
        let mut queue_of: FxHashMap<u64, QueueId> = FxHashMap::default();
        effects.replies.retain(|(_, _, reply)| {
            let candidates = match reply {
                ToChannel::Deliver { queue, .. } | ToChannel::Got { queue, .. } => std::slice::from_ref(queue),
                ToChannel::Demand { consumer, .. } => {
                    queue_of.get(consumer).map(std::slice::from_ref).unwrap_or_default()
                }
                ToChannel::Purged { .. } | ToChannel::Counted { .. } => all.as_slice(),
                _ => return true,
            };
            for &queue in candidates {
                let Some(local) = self.queues.get_mut(&queue) else { continue };
                if !local.withdraw(reply, self.cluster.me) {
                    continue;
                }
                touch(local, queue, &mut self.touched);
                // The queue may have become partitioned later in the turn.
                if let Some(partitioned) = self.partitioned.get_mut(&queue) {
                    partitioned.withdrawn(0, reply);
                } else if let ToChannel::Deliver { consumer, .. } = reply {
                    queue_of.insert(*consumer, queue);
                }
                return false;
            }
            true
        });
    }

    fn withdraw_unmerged(&mut self) {
        self.unmerged.retain(|(partition, (_, _, reply))| {
            let Some(local) = self.queues.get_mut(partition) else { return true };
            let is_withdrawn = local.withdraw(reply, self.cluster.me);
            if is_withdrawn {
                touch(local, *partition, &mut self.touched);
            }
            !is_withdrawn
        });
    }
}
