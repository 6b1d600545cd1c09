//! Which messages may go missing (§4.2, §6.3). Where a policy lets a replica lead that may lack
//! something, the queue goes on with that replica's log. What it lacks must be no more than the
//! policy allows, and within what the catalog reports.

use warren_catalog::Takeover;
use warren_history::violation;
use warren_replication::record::{self, Entry};
use warren_replication::replica::Replica;
use warren_types::{Epoch, Lag, Position};

use super::history::{Around, History};
use crate::violation::{Kind, Violation, malformed};

/// Microseconds of tolerance: entries have times in milliseconds, and the leader's clock may run
/// faster than others.
const ROUNDING: u64 = 1_000;

/// The end of one history of a queue, and the beginning of the next.
#[derive(Debug)]
pub(super) struct Parting {
    takeover: Takeover,
    /// The next leader, with the log that it had.
    successor: Replica,
    /// A member that had everything before has reported that no offset from here on was given
    /// out.
    ended: u64,
}

impl Parting {
    pub(super) fn new(takeover: Takeover, successor: Replica) -> Self {
        Self { ended: takeover.next.0, takeover, successor }
    }

    /// A member that had everything before this epoch is back.
    pub(super) fn witnessed(&mut self, epoch: Epoch, next: u64) {
        if self.takeover.epoch == epoch {
            self.ended = self.ended.min(next);
        }
    }

    /// Whether the next leader had this entry.
    pub(super) fn has_kept(&self, position: Position) -> bool {
        self.successor.holds(position)
    }

    /// Whether this message may be among those that are reported as missing.
    pub(super) fn may_miss(&self, offset: u64) -> bool {
        (self.takeover.kept.0..self.takeover.next.0).contains(&offset)
    }

    /// Whether this message of an earlier epoch came back with a log that others had not
    /// continued. Readers of a stream may have passed its offset already.
    pub(super) fn brought_back(&self, offset: u64, known: Epoch) -> bool {
        let by = &self.takeover;
        by.at_most.is_none() && offset >= by.kept.0 && known < by.epoch
    }

    /// The new history: what the successor has of everything that was ever committed. That may be
    /// more than the last history had, if an earlier successor ended before it had written
    /// anything.
    pub(super) fn history(&self, before: &[History], around: &Around<'_>) -> Result<History, Violation> {
        let mut history = History::default();
        history.since = self.takeover.epoch;
        for index in 1.. {
            let held = before
                .iter()
                .rev()
                .filter_map(|history| history.entry(index))
                .find(|(_, bytes)| record::position(bytes).is_ok_and(|position| self.successor.holds(position)));
            let Some((epoch, bytes)) = held else { break };
            history.committed(index, *epoch, bytes, around)?;
        }
        Ok(history)
    }

    /// The messages that were committed before and are missing from here on, including those that
    /// the former leader went on to commit.
    pub(super) fn lost(&self, before: &History) -> Result<Vec<u64>, Violation> {
        let Takeover { epoch, kept, at_most, .. } = &self.takeover;
        let mut lost = Vec::new();
        let mut cost = Lag::default();
        let mut began = None;
        for bytes in before.log() {
            let entry = Entry::decode(bytes).map_err(malformed)?;
            if self.successor.holds(entry.position) {
                continue;
            }
            cost.messages += u64::from(entry.messages);
            cost.bytes += bytes.len() as u64;
            cost.micros = (entry.time - *began.get_or_insert(entry.time)) * 1_000;
            if let Some(offset) = entry.offsets().find(|offset| *offset < kept.0 || *offset >= self.ended) {
                let ended = self.ended;
                return Err(violation!(
                    ExcessLoss,
                    "{offset} is missing in {epoch:?}, and only {kept} to {ended} are said to be"
                ));
            }
            lost.extend(entry.offsets());
        }
        if let Some(most) = at_most
            && (cost.messages > most.messages
                || cost.bytes > most.bytes
                || cost.micros > most.micros.saturating_add(most.micros / 50 + ROUNDING))
        {
            return Err(violation!(ExcessLoss, "{cost:?} is missing in {epoch:?}, and at most {most:?} is said to be"));
        }
        Ok(lost)
    }
}

/// Checks that no offset is given out twice, neither by a successor nor by a former leader that
/// goes on. The entry at this index of the nth history is new.
///
/// The exception: where any replica may lead, its log may be one that others had not continued,
/// and they may have given its offsets to other messages. Returns those offsets.
pub(super) fn given_out_again(
    histories: &[History],
    partings: &[Parting],
    nth: usize,
    index: u64,
) -> Result<Vec<u64>, Violation> {
    let mut again = Vec::new();
    let Some((_, bytes)) = histories[nth].entry(index) else { return Ok(again) };
    let offsets = record::offsets(bytes).map_err(malformed)?;
    for (other, history) in histories.iter().enumerate().filter(|(other, _)| *other != nth) {
        if history.entry(index).is_some_and(|(_, known)| record::is_same(known, bytes)) {
            continue;
        }
        let earlier = nth.min(other);
        let later = nth.max(other);
        for (offset, known) in history.messages.range(offsets.clone()) {
            let inherited = |by: &Takeover| histories[later].messages.get(offset).is_some_and(|m| m.epoch < by.epoch);
            let between = partings[earlier..later].iter().map(|parting| &parting.takeover);
            let mut explained = between.filter(|by| by.at_most.is_none() && *offset >= by.kept.0 && inherited(by));
            if explained.next().is_none() {
                return Err(violation!(OffsetReused, "{offset} is given out again, and was {known:?}"));
            }
            again.push(*offset);
        }
    }
    Ok(again)
}
