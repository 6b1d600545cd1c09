//! Keeps a queue within the shard's [budget](crate::budget).

use warren_queue_messages::{QueueMessage, ToEntry, ToLeader};
use warren_replication::message::MirrorMessage;

use super::{LocalQueue, Turn};
use crate::budget::{Budget, Held};
use crate::client::QueueClient;
use crate::leader::LeaderSide;
use crate::leader::queue::Leader;

/// A replica that is out of sync accepts no entries while the tails exceed their limit by this factor. No confirm waits
/// for it, so nothing else keeps its leader from sending faster than this node's disk writes.
const OUT_OF_SYNC_FACTOR: usize = 4;
/// The same for the other replicas. Pacing keeps them below it unless the disk has stalled.
const IN_SYNC_FACTOR: usize = 16;

impl LocalQueue {
    /// Updates the queue's part of the budget at the end of its turn.
    #[inline]
    pub(super) fn account(&mut self, turn: &mut Turn<'_>) {
        let budget = &mut *turn.budget;
        let mut tail = self.early_bytes;
        if let Some(copy) = &mut self.copy {
            let others = budget.held.tail - self.held.tail;
            if others + copy.replica.tail_bytes() > turn.cluster.settings.shard_tails {
                copy.replica.evict_tail();
            }
            tail += copy.replica.tail_bytes();
        }
        let moving = self.leader().map_or(0, Leader::moving_bytes);
        let unacked = self.leader().map_or(0, Leader::unacked);
        let parked = self.parked.iter().map(body_bytes).sum();
        let idle_sessions = self.client.as_deref().map_or(0, QueueClient::idle_sessions);
        budget.update(&mut self.held, Held { tail, moving, parked, unacked, idle_sessions });
        if !self.has_idle_sessions && idle_sessions > 0 {
            self.has_idle_sessions = true;
            budget.with_idle_sessions.insert(self.queue);
        }
        if !self.is_caching && self.leading.as_ref().is_some_and(LeaderSide::has_cache) {
            self.is_caching = true;
            budget.caching.insert(self.queue);
        }
    }

    /// Suspends the sessions of this node that have no unanswered publish.
    pub(crate) fn suspend_idle_sessions(&mut self, turn: &mut Turn<'_>) {
        self.has_idle_sessions = false;
        if let Some(client) = self.client_mut() {
            client.suspend_idle_sessions();
        }
        let held = Held { idle_sessions: 0, ..self.held };
        turn.budget.update(&mut self.held, held);
    }

    /// Drops the cached bodies. Later deliveries read them from the log.
    pub(crate) fn evict_cache(&mut self, budget: &mut Budget) {
        self.is_caching = false;
        match &mut self.leading {
            Some(LeaderSide::Queue(leader)) => {
                let was_asleep = leader.is_asleep();
                leader.evict_cache(budget);
                if was_asleep {
                    leader.sleep();
                }
            }
            Some(LeaderSide::Stream(stream)) => stream.evict_cache(budget),
            None => {}
        }
    }

    /// Whether a peer's entries must be ignored, because the disk is too far behind. They were never reported as
    /// durable, so the leader keeps them and sends them again (§5.2).
    #[inline]
    pub(super) fn must_shed(&self, message: &QueueMessage, turn: &Turn<'_>) -> bool {
        let exceeds = |factor: usize| turn.budget.held.tail / factor > turn.cluster.settings.shard_tails;
        let is_in_sync = || self.assignment.as_ref().is_some_and(|it| it.isr.contains(&turn.cluster.me.member()));
        exceeds(OUT_OF_SYNC_FACTOR)
            && matches!(message, QueueMessage::Mirror(MirrorMessage::Append { entries, .. }) if !entries.is_empty())
            && (exceeds(IN_SYNC_FACTOR) || !is_in_sync())
    }
}

fn body_bytes(message: &ToEntry) -> usize {
    match message {
        ToEntry::Deliver { deliveries, .. } => deliveries.iter().map(|delivery| delivery.message.weight()).sum(),
        ToEntry::Got { delivery, .. } => delivery.message.weight(),
        ToEntry::Read { messages, .. } => messages.iter().map(|(_, message)| message.weight()).sum(),
        _ => 0,
    }
}

/// The bytes that an early message counts towards the limit. Other requests are sent only once, so they must always fit.
/// The unanswered requests of the sender's clients bound them.
pub(super) fn droppable_size(message: &QueueMessage) -> usize {
    match message {
        QueueMessage::Mirror(_) | QueueMessage::ToLeader(_, ToLeader::Publish { .. }) => size(message),
        _ => 0,
    }
}

/// The approximate memory that a message retains, in bytes.
fn size(message: &QueueMessage) -> usize {
    const OVERHEAD: usize = 64;
    OVERHEAD
        + match message {
            QueueMessage::Mirror(MirrorMessage::Append { entries, .. } | MirrorMessage::Fetched { entries }) => {
                entries.iter().map(bytes::Bytes::len).sum()
            }
            QueueMessage::Mirror(MirrorMessage::Install { checkpoint, .. }) => checkpoint.len(),
            QueueMessage::ToLeader(_, ToLeader::Publish { messages, .. }) => {
                messages.iter().map(|(_, message)| OVERHEAD + message.weight()).sum()
            }
            _ => 0,
        }
}
