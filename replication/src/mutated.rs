//! Faulty behaviour that is too long for a `mutate!` line. Only mutations call these functions.

use warren_types::{Index, Moment};

use crate::archive::Archive;
use crate::log::Log;
use crate::notes::Note;
use crate::ranges::RangeSet;
use crate::record::Record;
use crate::replica_state::ReplicaState;
use crate::step::Action;

fn unapplied_records(log: &Log) -> impl Iterator<Item = &Record> {
    log.all_pending().flat_map(|pending| &pending.entry.records)
}

/// The first archive that an unapplied entry records.
pub(crate) fn uncommitted_archive(log: &Log) -> Option<&Archive> {
    unapplied_records(log).find_map(|record| match record {
        Record::Note(Note::Archive(archive)) => Some(&**archive),
        _ => None,
    })
}

/// The messages in `live` that no unapplied entry settles.
pub(crate) fn without_uncommitted_settles(live: &RangeSet, log: &Log) -> RangeSet {
    let mut live = live.clone();
    for record in unapplied_records(log) {
        let Record::Settle { ranges, .. } = record else { continue };
        for &(first, last) in ranges {
            live.remove(first..last.saturating_add(1));
        }
    }
    live
}

/// Drops all unapplied entries of a mirror that has not matched any entry in this epoch yet.
pub(crate) fn truncate_to_commit(state: &mut ReplicaState, matched: Index, now: Moment, out: &mut Vec<Action>) {
    let from = state.queue_state.applied().index.next();
    if matched == Index(0) && from <= state.log.last().index {
        state.truncate(now, from, false, out);
    }
}
