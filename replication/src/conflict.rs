//! Decides whether a mirror may truncate entries that the leader lacks (§5.2).
//!
//! The protocol guarantees that an elected leader has every committed entry, which implies that such entries were never
//! committed. The guarantee holds only if the leader's disk has kept all the data that it reported as durable. A mirror
//! therefore requires evidence before it truncates.

use serde::{Deserialize, Serialize};
use warren_types::{Index, Position, mutate};

use crate::replica_state::ReplicaState;

/// The information about the leader's log that a message carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// The leader's commit index.
    pub(crate) commit: Index,
    /// See [`crate::message::MirrorMessage::Append::proven`].
    pub(crate) proven: Option<bool>,
}

/// A mirror's response to a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// Truncate: the mirror's entries were never committed, or an unclean election has dropped them.
    Yield,
    /// Wait until the applied catalog shows the leader's election.
    Wait,
    /// Keep the entries, because they may be committed, and ask for another leader.
    Keep,
    /// Like `Keep`, but the entries are known to be committed.
    KeepCommitted,
    /// Both logs have committed entries at this index, so neither can replace the other without loss.
    SetAside,
}

impl ReplicaState {
    /// The last entry that is known to be committed. After a restart, the commit indexes in later entries are the only
    /// evidence.
    pub(crate) fn committed(&self) -> Position {
        let applied = self.queue_state.applied();
        let noted = self.log.all_pending().map(|pending| pending.entry.committed).max();
        noted.filter(|index| *index > applied.index).and_then(|index| self.log.position_at(index)).unwrap_or(applied)
    }

    /// Whether this log lacks a mirror's committed entry that no unclean election has dropped.
    pub(crate) fn lacks(&self, committed: Position) -> bool {
        let is_required = self.assignment.as_ref().is_some_and(|assignment| committed.epoch >= assignment.unclean);
        mutate!(TrustShortLeader: return false);
        is_required && !self.log.holds(committed)
    }

    /// Resolves a conflict from `theirs.index` on, where the leader's log has a different entry.
    pub(crate) fn resolve(&self, theirs: Position, leader: Evidence) -> Resolution {
        let Some(ours) = self.log.position_at(theirs.index).filter(|ours| *ours != theirs) else {
            return Resolution::Yield;
        };
        let committed = self.committed();
        let is_committed = committed.index >= theirs.index;
        let has_leader_committed = leader.commit >= theirs.index;
        // Earlier releases do not send `proven`. Their logs are in doubt after a restart that included this node.
        let is_proven = leader.proven.unwrap_or(self.is_proven) || has_leader_committed;
        // The later epoch has committed nothing if a member never received its first entry, but the earlier epoch may
        // have.
        let is_in_doubt = !is_proven && ours.epoch < theirs.epoch;
        let may_be_committed = is_committed || is_in_doubt;
        mutate!(TrustShortLeader: let may_be_committed = false);
        if !may_be_committed {
            return Resolution::Yield;
        }
        let Some(assignment) = self.assignment.as_ref().filter(|assignment| assignment.epoch == self.known) else {
            return Resolution::Wait;
        };
        if is_committed && committed.epoch >= assignment.unclean {
            if has_leader_committed { Resolution::SetAside } else { Resolution::KeepCommitted }
        } else if is_in_doubt && assignment.may_lead(&self.me.member()) {
            Resolution::Keep
        } else {
            Resolution::Yield
        }
    }
}
