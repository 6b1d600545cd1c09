//! Writes down where messages are that are not in their original place, and restores that on a new
//! leader (§6.10): retry pauses, moves to the back of the queue, and deferred dead letters.

use std::collections::BTreeMap;

use warren_queue::{Queue, Reason, Rules};
use warren_queue_messages::ConsumerKey;
use warren_ranges::RangeSet;
use warren_replication::mutation::{self, Mutation};
use warren_replication::notes::Note;
use warren_replication::step::Proposal;
use warren_replication::types::{Index, Offset};

use super::{Leader, Log};
use crate::step::Deferral;

/// The reasons for which a message is removed. A reason's position here is its code in the log.
const LEAVING: [Reason; 6] =
    [Reason::Rejected, Reason::Expired, Reason::MaxLength, Reason::DeliveryLimit, Reason::Acknowledged, Reason::Purged];

/// Proposes the return of messages with their new delivery counts, and notes on where they go.
/// Returns the entry that holds the return.
pub(super) fn propose_return(
    offsets: Vec<(Offset, u32)>,
    by_client: bool,
    queue: &Queue<ConsumerKey>,
    rules: &Rules,
    log: &mut Log<'_>,
) -> Index {
    let returned = offsets.iter().map(|(offset, count)| (offset.0, *count));
    let note = match rules.retry.filter(|_| by_client) {
        _ if !rules.format_3 => None,
        Some(retry) => {
            let pause = |(offset, count)| (offset, log.clock.wall.saturating_add(retry.pause(count)));
            Some(Note::Paused(returned.map(pause).collect()))
        }
        None => {
            let moved = returned.filter(|(offset, count)| queue.moves_to_back(*offset, *count, rules));
            let moved: Vec<u64> = moved.map(|(offset, _)| offset).collect();
            (!moved.is_empty()).then_some(Note::MovedBack(moved))
        }
    };
    let entry = log.propose(Proposal::Return { offsets });
    if let Some(note) = note {
        log.propose(Proposal::Note(note));
    }
    entry
}

impl Leader {
    /// The mover could not complete these transfers. They may wait for long, so they are noted.
    pub(crate) fn deferred(&mut self, deferrals: Vec<Deferral>, log: &mut Log<'_>) {
        let mut leaving: BTreeMap<u8, RangeSet> = BTreeMap::new();
        for deferral in deferrals {
            let offset = deferral.offset.0;
            let reason = self.moves.defer(deferral).filter(|_| self.rules.format_3);
            let mut noted = log.queue_state().notes().into_iter().flat_map(|notes| notes.leaving());
            if let Some(code) = LEAVING.iter().position(|listed| Some(*listed) == reason)
                && !noted.any(|(_, offsets)| offsets.contains(offset))
            {
                leaving.entry(code as u8).or_default().insert_one(offset);
            }
        }
        for (reason, offsets) in leaving {
            log.propose(Proposal::Note(Note::Leaving { reason, offsets }));
        }
    }

    /// Applies the notes of earlier leaders. Messages that clients have claimed are not ready, so notes
    /// on their position are outdated and have no effect.
    pub(super) fn restore_notes(&mut self, log: &mut Log<'_>) {
        let notes = log.queue_state().notes().filter(|_| !mutation::on(Mutation::ForgetNotes));
        let (Some(queue), Some(notes)) = (&mut self.queue, notes) else { return };
        for (offset, until) in notes.paused() {
            queue.rest(offset, Some(until));
        }
        for (offset, next) in notes.moved_back() {
            queue.restore_move_to_back(offset, next);
        }
        let mut leaving = Vec::new();
        for (code, offsets) in notes.leaving() {
            if let Some(reason) = LEAVING.get(usize::from(code)) {
                leaving.push((*reason, offsets.iter().flatten().filter(|offset| queue.doom(*offset)).collect()));
            }
        }
        leaving.into_iter().for_each(|(reason, offsets)| self.bury(offsets, reason, log));
    }
}
