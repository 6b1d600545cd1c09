//! Decides which entries are committed, and applies them (§1, §4.2).

use warren_types::{Assignment, Index, Moment, mutate};

use super::Leader;
use crate::record::Record;
use crate::replica_state::ReplicaState;
use crate::step::Action;

impl Leader {
    /// The commit rule (§1): the lowest durable index in the maximal in-sync set, and at most `max-lag` ahead of any
    /// trailing member. Nothing commits while the applied in-sync set is too small.
    fn commit_index(&self, state: &ReplicaState, assignment: &Assignment) -> Option<Index> {
        let is_short = assignment.is_short();
        mutate!(IgnoreMinInSync: let is_short = false);
        if is_short {
            return None;
        }
        let in_sync_limit = self.in_sync_limit(state, assignment);
        let trailing_limit = self.trailing_limit(assignment);
        mutate!(CommitUnsynced: return Some(state.log.last().index));
        mutate!(ConfirmBeforeSlowestMirror: return Some(state.disk.durable()));
        mutate!(IgnoreLag: if assignment.max_lag.is_some() { return Some(in_sync_limit) });
        Some(in_sync_limit.min(trailing_limit))
    }

    /// The highest index that the leader and the maximal in-sync set have on disk.
    fn in_sync_limit(&self, state: &ReplicaState, assignment: &Assignment) -> Index {
        let mirrors = self.in_sync.maximal(assignment).filter(|member| *member != state.me.member());
        mirrors.map(|member| self.durable_of(member)).fold(state.disk.durable(), Index::min)
    }

    /// The highest index that the trailing members allow to commit (§4.2). Without `max-lag` they are joining the
    /// in-sync set, so commits must not run ahead of them.
    fn trailing_limit(&self, assignment: &Assignment) -> Index {
        let reach = |durable| assignment.max_lag.as_ref().map_or(durable, |max_lag| self.trail.reach(durable, max_lag));
        let members = self.in_sync.maximal_trailing(assignment);
        members.map(|member| reach(self.durable_of(member))).fold(Index(u64::MAX), Index::min)
    }

    /// Applies the entries up to the commit index, and releases the state that only they needed.
    pub(super) fn commit(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let Some(assignment) = state.assignment.clone() else { return };
        assert!(assignment.epoch == state.known && state.led == state.known, "only the current epoch's leader commits");
        let Some(commit) = self.commit_index(state, &assignment) else { return };
        assert!(commit <= state.log.last().index, "only entries in the leader's log are committed");
        if commit > state.queue_state.applied().index {
            self.forget_committed_keys(state, commit);
            state.apply(commit, Some(out));
            state.is_proven |= state.queue_state.applied().epoch == state.known;
            self.pace.committed(commit, now);
            // With manual synchronization, mirrors may have been waiting for these messages to be consumed (§5.3).
            for mirror in self.mirrors.values_mut().filter(|mirror| mirror.needs_rebuild()) {
                mirror.replicate(state, now, out);
            }
        }
        if let Some(max_lag) = &assignment.max_lag {
            match self.in_sync.maximal_trailing(&assignment).map(|member| self.durable_of(member)).min() {
                Some(least) => self.trail.forget(least),
                None => self.trail.keep_within(commit, max_lag),
            }
        }
        let release_limit = self.mirrors.values().map(|mirror| mirror.release_limit(state, now)).min();
        state.checkpoint(now, release_limit.unwrap_or(Index(u64::MAX)), out);
    }

    /// Drops the deduplication keys of the entries up to `commit`, because the queue state takes them over.
    fn forget_committed_keys(&mut self, state: &ReplicaState, commit: Index) {
        if self.keys.is_empty() {
            return;
        }
        let committed = state.log.all_pending().take_while(|pending| pending.entry.position.index <= commit);
        for record in committed.flat_map(|pending| &pending.entry.records) {
            let Record::Keys { keys, .. } = record else { continue };
            for &(key, until) in keys {
                self.keys.remove(key, until);
            }
        }
    }
}
