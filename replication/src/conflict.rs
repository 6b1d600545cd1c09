//! Whether a mirror may give up entries that the leader lacks (§5.2).
//!
//! By the protocol, an elected leader has every committed entry, so such entries were never committed. That holds only
//! if the leader's disk has kept what it reported. A mirror therefore asks for evidence before it truncates.

use crate::mutation::{self, Mutation};
use crate::replica_state::ReplicaState;
use crate::types::{Index, Position};

/// The facts about a leader's log that its message carries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence {
    /// The leader's commit index.
    pub(crate) commit: Index,
    /// See [`crate::message::MirrorMessage::Append::proven`].
    pub(crate) proven: Option<bool>,
}

/// A mirror's response to a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// Its entries were never committed, or an unclean election has dropped them.
    Yield,
    /// Its applied catalog does not show the leader's election yet.
    Wait,
    /// Its entries may be committed. It keeps them, and the leader is replaced.
    Keep,
    /// The same, and the entries are known to be committed.
    KeepCommitted,
    /// Both logs have committed entries at this index, so neither can replace the other without loss.
    SetAside,
}

impl ReplicaState {
    /// The last entry that is known to be committed. After a restart, only later entries show that.
    pub(crate) fn committed(&self) -> Position {
        let applied = self.queue_state.applied();
        let noted = self.log.all_pending().map(|pending| pending.entry.committed).max();
        noted.filter(|index| *index > applied.index).and_then(|index| self.log.position_at(index)).unwrap_or(applied)
    }

    /// Whether a mirror has a committed entry that this log must contain, and does not.
    pub(crate) fn lacks(&self, committed: Position) -> bool {
        let is_owed = self.assignment.as_ref().is_some_and(|assignment| committed.epoch >= assignment.unclean);
        is_owed && !self.log.holds(committed) && !mutation::on(Mutation::TrustShortLeader)
    }

    /// Decides about the entries from `theirs.index` on, where the leader's log has another entry than this one.
    pub(crate) fn resolve(&self, theirs: Position, leader: Evidence) -> Resolution {
        let Some(ours) = self.log.position_at(theirs.index).filter(|ours| *ours != theirs) else {
            return Resolution::Yield;
        };
        let committed = self.committed();
        let is_committed = committed.index >= theirs.index;
        let has_leader_committed = leader.commit >= theirs.index;
        // Earlier releases do not tell. Their logs are in doubt after a restart that included this node.
        let is_proven = leader.proven.unwrap_or(self.is_proven) || has_leader_committed;
        // The later epoch has committed nothing if a member never received its start. The earlier one may have.
        let is_in_doubt = !is_proven && ours.epoch < theirs.epoch;
        if !(is_committed || is_in_doubt) || mutation::on(Mutation::TrustShortLeader) {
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
