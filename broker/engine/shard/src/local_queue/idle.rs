//! Frees the memory of idle queues.
//!
//! After one to two seconds without input, a queue's replica, leader side and client side are serialized separately
//! (`crate::sleeper`). An empty queue first releases its log (§3). Parts larger than 4 KiB and the leader side of a stream
//! stay as they are. A mirror only frees its spare capacity, because deserializing all mirrors would delay a failover.
//!
//! A sleeping queue reports its status from cached statistics. It learns of a node failure only when it wakes, unless it
//! is a leader with remote clients or an out-of-sync mirror. In the simulator, queues sleep at every opportunity.

use warren_types::{Moment, NodeId, Process};

use super::{LocalQueue, Turn};
use crate::leader::LeaderSide;
use crate::sleeper::Sleeper;

/// When a queue is notified of a lost node. Waking all queues would delay those that fail over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Notify {
    #[default]
    Now,
    /// When it wakes, because it does not lead, or no other node lacks an entry or has a client of it. Holds the node
    /// whose link has broken meanwhile.
    Later(Option<NodeId>),
}

impl LocalQueue {
    /// Frees the spare capacity of a queue that has become idle.
    pub(crate) fn shrink(&mut self) {
        if let Some(copy) = &mut self.copy {
            copy.replica.shrink_to_fit();
        }
        if let Some(leader) = self.leader_mut() {
            leader.shrink();
        }
    }

    /// Puts the parts of an idle queue to sleep until they are used.
    pub(crate) fn sleep(&mut self, me: Process, now: Moment) {
        let may_sleep_through = match (&self.leading, &self.copy) {
            (Some(LeaderSide::Queue(leader)), Some(copy)) => {
                leader.serves_only(me) && copy.replica.mirrors(now).iter().all(|mirror| mirror.in_sync)
            }
            (leading, _) => leading.is_none(),
        };
        self.notify = if may_sleep_through { Notify::Later(None) } else { Notify::Now };
        self.used = None;
        self.client.iter_mut().for_each(Sleeper::sleep);
        match &mut self.copy {
            Some(copy) if self.leading.is_some() => copy.replica.sleep(),
            // A failover needs the mirrors of all of a node's queues together, and would have to wait for them to wake.
            Some(copy) => copy.replica.shrink(),
            None => {}
        }
        if let Some(LeaderSide::Queue(leader)) = &mut self.leading {
            leader.sleep();
        }
    }

    /// Postpones the notification of a broken link, and returns whether that is possible. Only one can be postponed.
    pub(crate) fn sleeps_through(&mut self, node: NodeId) -> bool {
        let waits = self.notify == Notify::Later(None);
        if waits {
            self.notify = Notify::Later(Some(node));
        }
        waits
    }

    /// Handles the postponed notification, before any other input.
    pub(crate) fn wake(&mut self, turn: &mut Turn<'_>) {
        if let Notify::Later(Some(node)) = std::mem::replace(&mut self.notify, Notify::Now) {
            self.link_down(node, turn);
        }
    }

    /// The parts that were woken only to be read go back to sleep.
    pub(crate) fn sleep_if_unchanged(&mut self) {
        self.summary.iter_mut().for_each(Sleeper::sleep_if_unchanged);
        if let Some(copy) = &mut self.copy {
            copy.replica.sleep_if_unchanged();
        }
        if let Some(LeaderSide::Queue(leader)) = &mut self.leading {
            leader.sleep_if_unchanged();
        }
    }

    /// Whether all parts that can sleep do so.
    pub(crate) fn is_asleep(&self) -> bool {
        self.used.is_none()
            && self.client.iter().all(Sleeper::is_asleep)
            && self.copy.iter().all(|copy| copy.replica.is_asleep() || self.leading.is_none())
            && !matches!(&self.leading, Some(LeaderSide::Queue(leader)) if !leader.is_asleep())
    }
}
