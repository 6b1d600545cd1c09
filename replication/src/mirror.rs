//! The mirror role (§5). A mirror stores the leader's entries where the logs match, truncates conflicting entries, and
//! reports its durable index. It applies only entries that are both committed and durable locally.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{Epoch, Index, Moment, NodeId, Position, mutate};

use crate::checkpoint::Checkpoint;
use crate::conflict::{Evidence, Resolution};
use crate::log::position_in;
use crate::message::{MirrorMessage, UncleanReset};
use crate::mutated;
use crate::record::{self, Entry};
use crate::replica_state::ReplicaState;
use crate::step::{Action, Conflict};
use warren_types::rare;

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

/// The result of comparing an `Append` with the log.
struct Matched {
    /// The last entry that is in the log, or among the new ones.
    end: Position,
    /// The log has other entries from this index on.
    cut: Option<Index>,
    new_entries: Vec<(Entry, Bytes)>,
    stop: Option<Stop>,
}

/// The reason why the remaining entries of an `Append` are ignored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// The next one is corrupt or out of order.
    Damaged,
    /// The next one is merged, and the queue state lacks its records (§5.3 †).
    Merged(Position),
}

/// Whether this replica has applied entries that an unclean election has dropped (§5.2).
fn is_left_behind(state: &ReplicaState, unclean: Position) -> bool {
    let applied = state.queue_state.applied();
    let divergence = applied.index >= unclean.index && applied.epoch < unclean.epoch;
    // An incomplete replica has the session table of an earlier leader, whose entries the new leader may lack.
    divergence || (!state.log.is_complete() && state.log.completion().from < unclean.epoch)
}

/// Whether the queue state is independent of the entries from this index on (§5.2). The session table of a rebuilt replica
/// may reflect entries that an unclean election has dropped.
fn is_truncatable(state: &ReplicaState, from: Index, unclean: Position) -> bool {
    let completion = state.log.completion();
    let invalidates_rebuild = from <= completion.at.index && completion.from < unclean.epoch;
    from > state.queue_state.applied().index.max(state.log.merged_limit) && !invalidates_rebuild
}

impl Mirror {
    /// Resets the state for a new epoch, in which no entry is known to match the leader's yet (§5.2 †).
    pub(crate) fn reset(&mut self) {
        mutate!(CountOldDurable: { *self = Self { matched: self.matched, ..Self::default() }; return; });
        *self = Self::default();
    }

    /// Forces a new report, because the meaning of "durable" has changed (§5.7).
    pub(crate) fn report_again(&mut self) {
        self.reported = None;
    }

    /// Whether the leader has sent anything yet.
    pub(crate) fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Stores the leader's entries. Returns the position of a merged entry at which this has stopped, because the queue
    /// state lacks its records (§5.3).
    #[must_use]
    pub(crate) fn on_append(
        &mut self,
        state: &mut ReplicaState,
        now: Moment,
        from: NodeId,
        append: Append,
        out: &mut Vec<Action>,
    ) -> Option<Position> {
        self.leader = Some(from);
        let Append { prev, commit, unclean, proven, .. } = append;
        let evidence = Evidence { commit, proven };
        mutate!(TruncateToCommit: mutated::truncate_to_commit(state, self.matched, now, out));
        // A leader that has lost the marker of an old unclean election writes it again. That marker does not justify a
        // truncation.
        if !self.left_behind && !self.may_truncate(state, unclean, evidence, out) {
            self.report_diverged(state, out);
            return None;
        }
        // §5.2: after an unclean election the leader's log may lack entries that are applied here.
        // The mirror then reports nothing as durable.
        self.left_behind |= is_left_behind(state, unclean);
        if self.left_behind || !state.log.holds(prev) {
            self.report_diverged(state, out);
            mutate!(CountOldDurable: self.apply_and_report(state, now, out));
            return None;
        }
        let Some(Matched { end, cut, new_entries, stop }) = self.match_entries(state, append, evidence, out) else {
            self.report_diverged(state, out);
            return None;
        };
        state.store_epoch(now, out);
        if let Some(from) = cut {
            rare::reached("mirror-truncates");
            // If this mirror objected earlier, the leader has removed it before the catalog could elect it.
            let is_overruled = std::mem::take(&mut self.is_objecting);
            if is_overruled {
                out.push(Action::Conflict(from, Conflict::Overruled));
            }
            state.truncate(now, from, from <= unclean.index || is_overruled, out);
        }
        let merged = if let Some(Stop::Merged(position)) = stop { Some(position) } else { None };
        // New entries are acknowledged once they are on disk, anything else immediately. A reply to a merged entry would
        // only make the leader send it again.
        self.reply_due |= new_entries.is_empty() && merged.is_none();
        state.append(now, new_entries, out);
        self.matched = self.matched.max(end.index);
        self.leader_commit = self.leader_commit.max(commit);
        if stop == Some(Stop::Damaged) {
            self.report_diverged(state, out);
        }
        self.apply_and_report(state, now, out);
        merged
    }

    /// Compares the leader's entries with this log, which has their predecessor. If both logs have an entry, everything
    /// before it is the same (log matching). `None` if this log must not yield to the leader's.
    fn match_entries(
        &mut self,
        state: &ReplicaState,
        append: Append,
        evidence: Evidence,
        out: &mut Vec<Action>,
    ) -> Option<Matched> {
        let mut matched = Matched { end: append.prev, cut: None, new_entries: Vec::new(), stop: None };
        for bytes in append.entries {
            let first = matched.end.index.next();
            let position = record::position(&bytes).unwrap_or_default();
            let follows = position.index == first || record::covers(&bytes, first);
            if !follows || position.epoch < matched.end.epoch || position.epoch > append.epoch {
                matched.stop = Some(Stop::Damaged);
                break;
            }
            let is_first_new = matched.new_entries.is_empty();
            if is_first_new && state.log.holds(position) {
                matched.end = position;
                continue;
            }
            let Ok(entry) = Entry::decode(&bytes) else {
                matched.stop = Some(Stop::Damaged);
                break;
            };
            if is_first_new && let Some(theirs) = state.log.first_conflict(first, position) {
                mutate!(SkipTruncation: { matched.end = position; continue; });
                if !self.may_truncate(state, theirs, evidence, out) {
                    return None;
                }
                if !is_truncatable(state, theirs.index, append.unclean) {
                    self.left_behind = true;
                    return None;
                }
                matched.cut = Some(theirs.index);
            }
            if state.log.replaces_included(position) {
                self.left_behind = true;
                return None;
            }
            let lacks_records = entry.is_merged() && !state.log.is_included(position.index);
            mutate!(ApplyMerged: let lacks_records = false);
            if lacks_records {
                matched.stop = Some(Stop::Merged(position));
                break;
            }
            matched.end = position;
            matched.new_entries.push((entry, bytes));
        }
        Some(matched)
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
                self.left_behind = true;
                self.is_objecting = false;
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
        bytes: Bytes,
        reset: Option<UncleanReset>,
        out: &mut Vec<Action>,
    ) {
        self.leader = Some(from);
        let Ok(checkpoint) = Checkpoint::decode(state.queue, &bytes) else { return };
        let base = checkpoint.queue_state.applied();
        if base.index != checkpoint.base.index.max(checkpoint.offload.through) {
            return;
        }
        let left_behind = reset.is_some_and(|reset| self.left_behind || is_left_behind(state, reset.unclean));
        // An empty log holds base 0, but needs the state for the leader's merged entries.
        let needs_state = state.log.last().index == Index(0) && !state.log.is_included(checkpoint.offload.included);
        let is_redundant = state.log.holds(base) && !needs_state && !left_behind;
        mutate!(InstallInSync: let is_redundant = false);
        mutate!(InstallTwice: let is_redundant = false);
        if is_redundant {
            state.store_epoch(now, out);
            self.matched = self.matched.max(base.index);
            self.reply_due = true;
            return self.apply_and_report(state, now, out);
        }
        // A stale applied catalog may still list this replica. The message is then ignored, and the leader resends it.
        let counted = state.assignment.as_ref().is_none_or(|assignment| assignment.counts(&state.me.member()));
        mutate!(InstallInSync: let counted = false);
        if counted {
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
            if let Some(conflict) = conflict {
                out.push(Action::Conflict(divergence, conflict));
                aside = Some(divergence);
            }
        }
        rare::reached("mirror-installs-checkpoint");
        state.store_epoch(now, out);
        state.install(now, bytes, checkpoint, aside, out);
        self.left_behind = false;
        self.is_objecting = false;
        self.matched = base.index;
        self.reported = None;
        self.reply_due = true;
    }

    pub(crate) fn on_persisted(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        self.apply_and_report(state, now, out);
    }

    /// Applies entries that are committed and on disk here, then reports the durable index.
    fn apply_and_report(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let commit = self.leader_commit.min(self.matched);
        mutate!(TrustCommit: let commit = self.leader_commit.min(state.log.last().index));
        // The applied index never runs ahead of the disk, so a checkpoint can be taken at any time.
        let commit = commit.min(state.disk.durable());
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
        let may_report = state.disk.may_report();
        mutate!(ReportUnsynced: let may_report = true);
        if !may_report {
            return;
        }
        let durable = self.matched.min(state.readable_index());
        mutate!(ReportUnsynced: let durable = self.matched);
        if self.reply_due || self.reported.is_none_or(|reported| reported < durable) {
            self.reply_due = false;
            self.reported = Some(durable);
            let received = state.counts_received();
            mutate!(ReportUnsynced: let received = false);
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
