//! The mirror role (§5). A mirror stores the leader's entries where the logs match, truncates conflicting entries, and
//! reports its durable index. It applies only entries that are both committed and durable locally.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::checkpoint::Checkpoint;
use crate::conflict::{Evidence, Resolution};
use crate::log::position_in;
use crate::message::{MirrorMessage, UncleanReset};
use crate::mutation::{self, Mutation};
use crate::record::{self, Entry};
use crate::replica_state::ReplicaState;
use crate::step::{Action, Conflict};
use crate::types::{Epoch, Index, Moment, NodeId, Position};

/// A mirror's state towards the leader of the current epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Mirror {
    /// The leader, once it has sent its first message.
    leader: Option<NodeId>,
    /// The log matches the leader's up to this index, as found in this epoch (§5.2).
    matched: Index,
    /// The highest commit index received in this epoch.
    leader_commit: Index,
    /// The last durable index sent in this epoch.
    reported: Option<Index>,
    /// Whether the leader expects a reply even if nothing has changed.
    reply_due: bool,
    /// Whether the leader's log lacks entries that are applied here, so that this log must be set aside and rebuilt
    /// (§5.2).
    left_behind: bool,
    /// Whether this mirror has refused to truncate entries that may be committed (§5.2).
    is_objecting: bool,
    /// A conflicting entry of the leader that arrived before the applied catalog showed the leader's election.
    unresolved: Option<Box<(Position, Evidence)>>,
}

/// The entries of one `Append`.
pub(crate) struct Append {
    pub(crate) epoch: Epoch,
    pub(crate) prev: Position,
    pub(crate) commit: Index,
    pub(crate) unclean: Position,
    pub(crate) proven: Option<bool>,
    pub(crate) entries: Vec<Bytes>,
}

/// Whether this replica has applied entries that an unclean election has dropped (§5.2).
fn is_left_behind(state: &ReplicaState, unclean: Position) -> bool {
    let applied = state.queue_state.applied();
    let divergence = applied.index >= unclean.index && applied.epoch < unclean.epoch;
    // An incomplete replica has the session table of an earlier leader, whose entries the new leader may lack.
    divergence || (!state.log.is_complete() && state.log.completion().from < unclean.epoch)
}

/// Whether truncating from this index on would invalidate a rebuilt replica (§5.2). Its session table reflects entries
/// that an unclean election has dropped.
fn invalidates_rebuild(state: &ReplicaState, from: Index, unclean: Position) -> bool {
    let completion = state.log.completion();
    from <= completion.at.index && completion.from < unclean.epoch
}

impl Mirror {
    /// Resets the state for a new epoch, in which no entry is known to match the leader's yet (§5.2 †).
    pub(crate) fn reset(&mut self) {
        let matched = self.matched;
        *self = Self::default();
        if mutation::on(Mutation::CountOldDurable) {
            self.matched = matched;
        }
    }

    /// Forces a new report, because the meaning of "durable" has changed (§5.7).
    pub(crate) fn report_again(&mut self) {
        self.reported = None;
    }

    /// Whether the leader has sent anything yet.
    pub(crate) fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    pub(crate) fn on_append(
        &mut self,
        state: &mut ReplicaState,
        now: Moment,
        from: NodeId,
        append: Append,
        out: &mut Vec<Action>,
    ) {
        self.leader = Some(from);
        let Append { epoch, prev, commit, unclean, proven, entries } = append;
        let evidence = Evidence { commit, proven };
        if mutation::on(Mutation::TruncateToCommit) && self.matched == Index(0) {
            let from = state.queue_state.applied().index.next();
            if from <= state.log.last().index {
                state.truncate(now, from, false, out);
            }
        }
        // A leader that has lost the marker of an old unclean election writes it again. That marker does not justify a
        // truncation.
        if !self.left_behind && !self.may_truncate(state, unclean, evidence, out) {
            return self.report_diverged(state, out);
        }
        // §5.2: after an unclean election the leader's log may lack entries that are applied here.
        // The mirror then reports nothing as durable.
        let applied = state.queue_state.applied().index;
        self.left_behind |= is_left_behind(state, unclean);
        if self.left_behind || !state.log.holds(prev) {
            self.report_diverged(state, out);
            if mutation::on(Mutation::CountOldDurable) {
                self.apply_and_report(state, now, out);
            }
            return;
        }
        // If both logs have an entry, everything before it is the same (log matching).
        let mut end = prev;
        let mut cut = None;
        let mut new_entries: Vec<(Entry, Bytes)> = Vec::new();
        let mut damaged = false;
        for bytes in entries {
            let position = record::position(&bytes).unwrap_or_default();
            if position.index != end.index.next() || position.epoch < end.epoch || position.epoch > epoch {
                damaged = true;
                break;
            }
            if new_entries.is_empty() && state.log.holds(position) {
                end = position;
                continue;
            }
            let Ok(entry) = Entry::decode(&bytes) else {
                damaged = true;
                break;
            };
            if new_entries.is_empty() && position.index <= state.log.last().index {
                if mutation::on(Mutation::SkipTruncation) {
                    end = position;
                    continue;
                }
                if !self.may_truncate(state, position, evidence, out) {
                    return self.report_diverged(state, out);
                }
                if position.index <= applied || invalidates_rebuild(state, position.index, unclean) {
                    self.left_behind = true;
                    return self.report_diverged(state, out);
                }
                cut = Some(position.index);
            }
            if state.log.replaces_included(position) {
                self.left_behind = true;
                return self.report_diverged(state, out);
            }
            end = position;
            new_entries.push((entry, bytes));
        }
        state.store_epoch(now, out);
        if let Some(from) = cut {
            // If this mirror objected earlier, the leader has removed it before the catalog could elect it.
            let is_overruled = std::mem::take(&mut self.is_objecting);
            out.extend(is_overruled.then_some(Action::Conflict(from, Conflict::Overruled)));
            state.truncate(now, from, from <= unclean.index || is_overruled, out);
        }
        // New entries are acknowledged once they are on disk, anything else immediately.
        if new_entries.is_empty() {
            self.reply_due = true;
        } else {
            state.append(now, new_entries, out);
        }
        self.matched = self.matched.max(end.index);
        self.leader_commit = self.leader_commit.max(commit);
        if damaged {
            self.report_diverged(state, out);
        }
        self.apply_and_report(state, now, out);
    }

    /// Whether this log may yield to a leader's log that has the entry `theirs` (§5.2 †). If not, the mirror asks for
    /// another leader, or prepares to be rebuilt.
    fn may_truncate(
        &mut self,
        state: &ReplicaState,
        theirs: Position,
        leader: Evidence,
        out: &mut Vec<Action>,
    ) -> bool {
        match state.resolve(theirs, leader) {
            Resolution::Yield => return true,
            Resolution::Wait => self.unresolved = Some(Box::new((theirs, leader))),
            resolution @ (Resolution::Keep | Resolution::KeepCommitted) => {
                if !std::mem::replace(&mut self.is_objecting, true) && resolution == Resolution::KeepCommitted {
                    out.push(Action::Conflict(theirs.index, Conflict::Kept));
                }
                self.contest(state, out);
            }
            Resolution::SetAside => {
                out.push(Action::Conflict(theirs.index, Conflict::Forked));
                (self.left_behind, self.is_objecting) = (true, false);
            }
        }
        false
    }

    /// Handles a newer assignment. A conflict that has waited for it is resolved now, because the leader may remove this
    /// mirror from the in-sync set before it sends the entry again (§5.2 †).
    pub(crate) fn on_assigned(&mut self, state: &ReplicaState, out: &mut Vec<Action>) {
        self.contest(state, out);
        if let Some((theirs, leader)) = self.unresolved.take().map(|it| *it) {
            self.may_truncate(state, theirs, leader, out);
        }
    }

    /// Asks to be elected, if this replica objects to its leader's log and could lead.
    fn contest(&self, state: &ReplicaState, out: &mut Vec<Action>) {
        let Some(assignment) = state.assignment.as_ref().filter(|_| self.is_objecting) else { return };
        if assignment.may_lead(&state.me.member()) && assignment.is_sound(&state.me) && state.damage().is_none() {
            out.push(Action::Contest(Arc::clone(assignment)));
        }
    }

    /// Replaces the replica's data with the leader's checkpoint (§5.3), but only if the replica is outside the in-sync,
    /// eligible and trailing sets. It must also lack the checkpoint's base, or have been left behind by an unclean
    /// election, because a delayed duplicate must not discard entries that were reported since.
    pub(crate) fn on_install(
        &mut self,
        state: &mut ReplicaState,
        now: Moment,
        from: NodeId,
        (bytes, reset): (Bytes, Option<UncleanReset>),
        out: &mut Vec<Action>,
    ) {
        self.leader = Some(from);
        let Ok(checkpoint) = Checkpoint::decode(state.queue, &bytes) else { return };
        let base = checkpoint.queue_state.applied();
        if base.index != checkpoint.base.index.max(checkpoint.offload.through) {
            return;
        }
        let ignores_membership = mutation::on(Mutation::InstallInSync);
        let again = mutation::on(Mutation::InstallTwice);
        let left_behind = reset.is_some_and(|reset| self.left_behind || is_left_behind(state, reset.unclean));
        if state.log.holds(base) && !left_behind && !ignores_membership && !again {
            state.store_epoch(now, out);
            self.matched = self.matched.max(base.index);
            self.reply_due = true;
            return self.apply_and_report(state, now, out);
        }
        // A stale applied catalog may still list this replica. The message is then ignored, and the leader resends it.
        let counted = state.assignment.as_ref().is_none_or(|assignment| assignment.counts(&state.me.member()));
        if counted && !ignores_membership {
            return;
        }
        let mut aside = reset.map(|reset| reset.common.next());
        let divergence = state.log.last_common_index(&checkpoint.history, base).next();
        if divergence <= base.index && !self.left_behind {
            // A leader releases only committed entries.
            let evidence = Evidence { commit: base.index, proven: Some(true) };
            let conflict = match state.resolve(position_in(&checkpoint.history, divergence), evidence) {
                Resolution::Wait => return,
                Resolution::Yield => self.is_objecting.then_some(Conflict::Overruled),
                _ => Some(Conflict::Forked),
            };
            out.extend(conflict.map(|conflict| Action::Conflict(divergence, conflict)));
            aside = conflict.map(|_| divergence).or(aside);
        }
        state.store_epoch(now, out);
        state.install(now, (bytes, checkpoint), aside, out);
        (self.left_behind, self.is_objecting) = (false, false);
        self.matched = base.index;
        self.reported = None;
        self.reply_due = true;
    }

    pub(crate) fn on_persisted(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        self.apply_and_report(state, now, out);
    }

    /// Applies entries that are committed and on disk here, then reports the durable index.
    fn apply_and_report(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let matched = if mutation::on(Mutation::TrustCommit) { state.log.last().index } else { self.matched };
        // The applied index never runs ahead of the disk, so a checkpoint can be taken at any time.
        let commit = self.leader_commit.min(matched).min(state.disk.durable());
        state.apply(commit, None);
        let applied = state.queue_state.applied();
        state.is_proven |=
            applied.epoch == state.known && Index(0) < self.leader_commit && self.leader_commit <= applied.index;
        state.checkpoint(now, Index(u64::MAX), out);
        state.trim();
        self.report(state, out);
    }

    fn report(&mut self, state: &ReplicaState, out: &mut Vec<Action>) {
        let Some(leader) = self.leader else { return };
        let unsynced = mutation::on(Mutation::ReportUnsynced);
        if !state.disk.may_report() && !unsynced {
            return;
        }
        let durable = if unsynced { self.matched } else { self.matched.min(state.readable_index()) };
        if self.reply_due || self.reported.is_none_or(|reported| reported < durable) {
            self.reply_due = false;
            self.reported = Some(durable);
            let received = state.counts_received() && !unsynced;
            let message =
                MirrorMessage::Durable { epoch: state.known, version: state.leader_version, index: durable, received };
            out.push(Action::Send { to: leader, message });
        }
    }

    fn report_diverged(&self, state: &ReplicaState, out: &mut Vec<Action>) {
        let Some(leader) = self.leader else { return };
        let message = MirrorMessage::Diverged {
            epoch: state.known,
            last: state.log.last(),
            base: state.log.base().index,
            committed: state.committed(),
            left_behind: self.left_behind,
            history: state.log.history().to_vec(),
        };
        out.push(Action::Send { to: leader, message });
    }
}
