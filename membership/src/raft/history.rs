//! The history of a catalog (§5.5): enough of its log to show whether another catalog has applied the same entries.
//!
//! Raft takes entries with the same term and index for equal. That is wrong once a majority of the disks was restored
//! from snapshots, because those nodes repeat terms and indexes, and with them queue IDs and epochs. They must restart
//! to do so, however, and each registration has a random number.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use openraft::EntryPayload;
use serde::{Deserialize, Serialize};
use warren_catalog::Command;
use warren_store::Database;

use super::log::Log;
use super::snapshots::{Snapshots, unpack};
use super::{Entry, LogId, StorageError};

/// The most marks that a history keeps. Each takes about 12 bytes in a snapshot.
const MAX_MARKS: usize = 4_096;

/// The entries that began a term or registered a process, each with its index and a fingerprint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// All marks from this index on are known.
    first: u64,
    /// The last applied entry.
    last: Option<LogId>,
    marks: VecDeque<(u64, u64)>,
}

impl History {
    /// The history of a catalog that knows nothing about the entries up to this one.
    pub(crate) fn after(last: Option<LogId>) -> Self {
        Self { first: last.map_or(0, |id| id.index + 1), last, marks: VecDeque::new() }
    }

    /// The history of the entries that are known to be committed on this disk.
    pub(crate) fn stored(database: &Arc<Database>) -> Result<Self, StorageError> {
        let snapshot = Snapshots::open(database.clone())?.last()?;
        let unpacked = snapshot.map(|(meta, data)| unpack(&meta, &data)).transpose()?;
        let mut history = unpacked.map(|(_, history)| history).unwrap_or_default();
        let log = Log::new(database.clone());
        let end = log.stored_committed()?.map_or(0, |id| id.index + 1);
        log.entries(history.known().end, end, usize::MAX)?.iter().for_each(|entry| history.apply(entry));
        Ok(history)
    }

    /// The index of the last entry.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.last.map_or(0, |id| id.index)
    }

    fn known(&self) -> Range<u64> {
        self.first..self.last.map_or(0, |id| id.index + 1)
    }

    /// Adds the next committed entry.
    pub(crate) fn apply(&mut self, entry: &Entry) {
        let leader = entry.log_id.leader_id;
        let is_new_term = self.last.replace(entry.log_id).is_none_or(|last| last.leader_id != leader);
        let commands = if let EntryPayload::Normal(batch) = &entry.payload { &batch.0[..] } else { &[] };
        let nonces = commands.iter().filter_map(|command| match command.without_id() {
            Command::Register { nonce, .. } => Some(*nonce),
            _ => None,
        });
        let term = is_new_term.then(|| leader.node_id.wrapping_add(leader.term));
        if let Some(fingerprint) = nonces.chain(term).reduce(u64::wrapping_add) {
            self.marks.push_back((entry.log_id.index, fingerprint));
        }
        if self.marks.len() > MAX_MARKS
            && let Some((index, _)) = self.marks.pop_front()
        {
            self.first = index + 1;
        }
    }

    /// Whether the two catalogs have applied different entries at the same index. Neither is then a prefix of the other.
    #[must_use]
    pub fn contradicts(&self, other: &Self) -> bool {
        let common = self.first.max(other.first)..self.known().end.min(other.known().end);
        let is_common = |(index, _): &&(u64, u64)| common.contains(index);
        self.marks.iter().filter(is_common).ne(other.marks.iter().filter(is_common))
    }

    /// Whether this catalog has applied all entries of the other one, as far as both remember.
    #[must_use]
    pub fn continues(&self, other: &Self) -> bool {
        other.known().end <= self.known().end && !self.contradicts(other)
    }

    /// The part from the last mark on. It has a constant size, and suffices for a comparison with a later history.
    #[must_use]
    pub fn tail(&self) -> Self {
        let mark = self.marks.back().copied();
        Self { first: mark.map_or(self.first, |(index, _)| index), last: self.last, marks: mark.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;
    use warren_types::{Boot, Incarnation, NodeId, Process};

    use super::super::Batch;
    use super::*;

    /// Applies entries, each with its term and the nonce of its registration, if any.
    fn extend(mut history: History, entries: &[(u64, Option<u64>)]) -> History {
        for (term, nonce) in entries {
            let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(2) };
            let name = String::new();
            let addresses = Default::default();
            let register = nonce.map(|nonce| Command::Register {
                name,
                process,
                nonce,
                addresses,
                voter: true,
                damaged: Vec::new(),
            });
            let log_id = LogId::new(CommittedLeaderId::new(*term, 1), history.known().end);
            history.apply(&Entry { log_id, payload: EntryPayload::Normal(Batch(register.into_iter().collect())) });
        }
        history
    }

    #[test]
    fn only_a_fork_is_a_contradiction() {
        let snapshot = extend(History::default(), &[(1, None), (1, Some(7)), (1, None)]);
        let original = extend(snapshot.clone(), &[(2, None), (2, Some(8)), (2, None)]);
        assert!(!snapshot.contradicts(&original) && !original.contradicts(&snapshot), "one only lags");
        let restored = extend(snapshot.clone(), &[(2, None), (2, Some(9)), (2, None), (3, None), (3, Some(10))]);
        assert!(restored.contradicts(&original) && original.contradicts(&restored), "the log IDs are equal");
        let one_more = extend(snapshot.clone(), &[(1, None)]);
        assert!(one_more.contradicts(&restored), "the restored nodes began a term in place of its last entry");
        let upgraded = extend(History::after(snapshot.last), &[(2, None), (2, Some(8))]);
        assert!(!upgraded.contradicts(&original) && upgraded.contradicts(&restored));
    }

    #[test]
    fn forgotten_marks_are_no_contradiction() {
        let terms: Vec<_> = (1..MAX_MARKS as u64 + 100).map(|term| (term, None)).collect();
        let short = extend(History::default(), &terms[..200]);
        let long = extend(History::default(), &terms);
        assert_eq!(long.marks.len(), MAX_MARKS);
        assert!(!short.contradicts(&long) && extend(short, &[(200, None)]).contradicts(&long));
    }
}
