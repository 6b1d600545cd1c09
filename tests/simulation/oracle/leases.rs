//! Checks that deliveries of different leaders, or to a node that was given up, stay apart (§6.7).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use warren_history::violation;
use warren_types::{Epoch, NodeId};

use crate::violation::{Kind, Violation};

/// The shortest real time that a wait for a lease takes on a fast clock, in microseconds.
const LEASE: u64 = 600_000;

/// The epoch and the time at which a leader sent a message.
type Sending = (Epoch, u64);

#[derive(Debug, Default)]
pub(super) struct Leases {
    /// When each epoch began.
    elections: BTreeMap<Epoch, u64>,
    /// By offset and entry node: the first sending in the highest epoch.
    sent: HashMap<(u64, NodeId), Sending>,
    /// The lowest offset that each epoch's leader has sent.
    lowest_sent: BTreeMap<Epoch, u64>,
    /// By offset: the sending that reached a client last.
    delivered: HashMap<u64, Sending>,
    /// The entry nodes that have sent a message to the leader of each epoch.
    pub(super) claimants: BTreeSet<(Epoch, NodeId)>,
}

impl Leases {
    pub(super) fn elected(&mut self, epoch: Epoch, now: u64) {
        self.elections.entry(epoch).or_insert(now);
    }

    pub(super) fn sent(&mut self, offset: u64, to: NodeId, (epoch, now): Sending) {
        let sent = self.sent.entry((offset, to)).or_insert((epoch, now));
        if sent.0 < epoch {
            *sent = (epoch, now);
        }
        let lowest = self.lowest_sent.entry(epoch).or_insert(offset);
        *lowest = offset.min(*lowest);
    }

    /// Records a delivery to a client. Returns the epoch that sent it.
    pub(super) fn delivered(&mut self, offset: u64, to: NodeId) -> Epoch {
        let sending = self.sent.get(&(offset, to)).copied().unwrap_or_default();
        self.delivered.insert(offset, sending);
        sending.0
    }

    /// Checks that no leader after that of `sent` has sent this message or an earlier one.
    pub(super) fn check_order(&self, offset: u64, sent: Epoch) -> Result<(), Violation> {
        match self.lowest_sent.range(sent.next()..).find(|(_, lowest)| **lowest <= offset) {
            Some((later, lowest)) => {
                Err(violation!(StaleDelivery, "{offset} of {sent:?} arrived after {later:?} had sent {lowest}"))
            }
            None => Ok(()),
        }
    }

    /// Whether the node of this message's holder cannot have been given up yet. The wait for its lease
    /// begins no earlier than the sending, or than the next election.
    pub(super) fn is_protected(&self, offset: u64, now: u64) -> bool {
        self.delivered.get(&offset).is_some_and(|(epoch, sent_at)| {
            let deposed_at = self.elections.range(epoch.next()..).next().map_or(u64::MAX, |(_, at)| *at);
            now < deposed_at.min(*sent_at) + LEASE
        })
    }
}
