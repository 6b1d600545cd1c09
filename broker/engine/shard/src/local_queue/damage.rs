//! Damage that readers outside the shard have found (§5.4).

use warren_replication::replica::StoredLog;
use warren_replication::step::Event;
use warren_types::Position;

use super::{LocalQueue, Turn};

impl LocalQueue {
    /// The log that the store must hold. A sleeping replica stays asleep. One that has moved away takes no part in
    /// the protocol and cannot be repaired, so it does not count.
    pub(crate) fn stored_log(&self) -> Option<StoredLog> {
        let copy = self.copy().filter(|_| self.retained_until.is_none())?;
        Some(copy.replica.peek(|replica| replica.stored_log()))
    }

    /// Starts the repair of an entry, unless it was released or replaced after the reader read it.
    ///
    /// A leader ignores the report while no other replica is reachable. Resigning would stop the queue without
    /// starting a repair, although clients may never need the entry. The leader's own reads still verify it.
    pub(crate) fn entry_damaged(&mut self, position: Position, turn: &mut Turn<'_>) {
        let is_current =
            self.stored_log().is_some_and(|log| position.index <= log.durable && !log.contradicts(position));
        let has_source = self.assignment.as_ref().is_some_and(|assignment| {
            let members = assignment.isr.iter().chain(&assignment.eligible).chain(&assignment.trailing);
            let mut holders = members.map(|member| member.node).chain(assignment.replicas.iter().copied());
            holders.any(|node| node != turn.cluster.me.node && turn.cluster.links.contains_key(&node))
        });
        if is_current && (has_source || !self.is_leading()) {
            self.step(Event::Damaged(position.index), turn);
        }
    }

    /// Writes the checkpoint again.
    pub(crate) fn checkpoint_damaged(&mut self, turn: &mut Turn<'_>) {
        if let Some(copy) = &mut self.copy {
            copy.replica.rewrite_checkpoint(turn.cluster.clock(), turn.actions);
        }
    }
}
