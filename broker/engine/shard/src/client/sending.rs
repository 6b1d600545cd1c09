//! Releases the messages for the leader, in order, as far as [pacing](crate::pacing) allows.

use warren_queue_messages::ToLeader;
use warren_types::QueueId;

use super::QueueClient;
use super::publishers::size;
use crate::cluster::Cluster;
use crate::pacing::Lanes;

impl QueueClient {
    /// Takes the messages for the leader. If that is on another node, acknowledgements may wait for a later message.
    pub(crate) fn take_out(
        &mut self,
        queue: QueueId,
        is_remote: bool,
        lanes: &mut Lanes,
        cluster: &Cluster,
    ) -> Vec<ToLeader> {
        // Publishes to an earlier leader, or over an earlier link, take no room.
        let is_void = std::mem::take(&mut self.has_void_publishes);
        let pending = if is_void { 0 } else { self.publishers.pending_bytes() };
        self.pacing.settle(self.publishers.take_answered_bytes(), pending, lanes, cluster);
        self.is_held_up = false;
        if self.ack_delay.defers(&self.out, self.held.len(), cluster.settings.window) && is_remote {
            return Vec::new();
        }
        let must_wait = |message: &ToLeader| match message {
            // A publish that was answered while it waited would never free its room.
            ToLeader::Publish { messages, .. } if self.publishers.is_waiting() => {
                let bytes = messages.iter().map(|(_, message)| size(message)).sum();
                !self.pacing.admit(queue, bytes, lanes, cluster)
            }
            _ => false,
        };
        match self.out.iter().position(must_wait) {
            Some(first) => {
                self.is_held_up = true;
                self.out.drain(..first).collect()
            }
            None => {
                self.pacing.leave_line();
                std::mem::take(&mut self.out)
            }
        }
    }

    /// Whether its messages wait behind a publish that has no room yet.
    pub(crate) fn is_held_up(&self) -> bool {
        self.is_held_up
    }

    /// Drops the waiting publishes that have timed out, because their connections no longer account for them.
    pub(super) fn drop_timed_out(&mut self) {
        self.out.retain(|message| match message {
            ToLeader::Publish { session, messages, .. } => {
                messages.last().is_some_and(|(last, _)| self.publishers.is_any_pending_through(*session, *last))
            }
            _ => true,
        });
    }
}
