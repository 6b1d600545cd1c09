//! What a queue's leaders have committed, one after the other, and the state that results. When a
//! leader takes over that lacks some of it, a new history begins with what it has (`partings`).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use warren_history::violation;
use warren_queue::{Rules, StreamRules};
use warren_ranges::RangeSet;
use warren_replication::message::SettleReason;
use warren_replication::queue_state::QueueState;
use warren_replication::record::{self, Entry, Record};
use warren_types::{Epoch, Position};

use crate::rules;
use crate::violation::{Kind, Violation, malformed};

/// A committed message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) id: u64,
    /// The epoch whose leader gave it its offset.
    pub(super) epoch: Epoch,
    /// When that leader took it.
    pub(super) time: u64,
    /// How long it waits before it expires or moves on; `None` for ever.
    pub(super) wait: Option<u64>,
    pub(super) group: Option<i64>,
}

impl Known {
    pub(super) fn due(&self) -> Option<u64> {
        self.wait.map(|wait| self.time + wait)
    }
}

/// Why a message left, and in which epoch that was committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settled {
    pub(super) reason: SettleReason,
    pub(super) epoch: Epoch,
    /// The entry with the record.
    pub(super) position: Position,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The first epoch of this history.
    pub(super) since: Epoch,
    /// Every entry, dense from 1, and the epoch in which it was committed.
    log: Vec<(Epoch, Bytes)>,
    /// By offset.
    pub(super) messages: BTreeMap<u64, Known>,
    /// The offset of each message.
    pub(super) offsets: HashMap<u64, u64>,
    pub(super) settled: HashMap<u64, Settled>,
    live: RangeSet,
    /// When each value was last taken, for de-duplication.
    values: HashMap<i64, u64>,
    /// By offset: the site that a message is reserved for, and the number of the reservation.
    pub(super) reserved: HashMap<u64, (Bytes, u64)>,
    /// The numbers of reservations that were taken back.
    reclaimed: HashSet<u64>,
}

/// The effects of an entry, by offset.
#[derive(Debug, Default)]
pub(super) struct Done {
    pub(super) settled: Vec<u64>,
    /// Messages that are reserved for no site any more.
    pub(super) reclaimed: Vec<u64>,
}

/// What is known of the queue besides its log.
pub(super) struct Around<'a> {
    pub(super) rules: &'a Arc<Rules>,
    /// Messages that were handed over to be moved on.
    pub(super) moved: &'a HashMap<u64, Epoch>,
}

/// The messages of an entry that were refused, and are only kept to be moved on.
fn kept(entry: &Entry) -> HashSet<u64> {
    let mut next = entry.first_offset.0;
    let mut kept = HashSet::new();
    for record in &entry.records {
        let (runs, refused) = match record {
            Record::Publish { runs, .. } => (runs, false),
            Record::Refuse { runs, kept: true, .. } => (runs, true),
            _ => continue,
        };
        let end = next + runs.iter().map(|(first, last)| last - first + 1).sum::<u64>();
        if refused {
            kept.extend(next..end);
        }
        next = end;
    }
    kept
}

impl History {
    pub(super) fn entry(&self, index: u64) -> Option<&(Epoch, Bytes)> {
        self.log.get(index.checked_sub(1)? as usize)
    }

    pub(super) fn log(&self) -> impl Iterator<Item = &Bytes> {
        self.log.iter().map(|(_, bytes)| bytes)
    }

    /// The first message at or after this offset that is still in the queue.
    pub(super) fn live_from(&self, offset: u64) -> Option<u64> {
        self.live.iter_from(offset).next().map(|range| range.start)
    }

    /// Whether the reservation with this number was taken back, or was to be.
    pub(super) fn has_reclaimed(&self, number: u64) -> bool {
        self.reclaimed.contains(&number)
    }

    /// A merged entry may stand only for committed entries of its epoch, and must have all of their offsets.
    fn check_merged(&self, bytes: &Bytes) -> Result<(), Violation> {
        let merged = Entry::decode(bytes).map_err(malformed)?;
        let covered = merged.offsets();
        for index in merged.first_index().0..=merged.position.index.0 {
            let Some((_, known)) = self.entry(index) else {
                return Err(violation!(MessageLost, "{index} was merged before anybody committed it"));
            };
            let known = Entry::decode(known).map_err(malformed)?;
            let is_covered = known.offsets().all(|offset| covered.contains(&offset));
            if known.position.epoch != merged.position.epoch || !is_covered {
                return Err(violation!(ConflictingCommit, "a merged entry differs from the committed one at {index}"));
            }
        }
        Ok(())
    }

    /// A leader of this epoch has committed an entry: the known one at this index, or the next
    /// one. Returns its effects, or what is wrong with it.
    pub(super) fn committed(
        &mut self,
        index: u64,
        epoch: Epoch,
        bytes: &Bytes,
        around: &Around<'_>,
    ) -> Result<Done, Violation> {
        if record::is_merged(bytes) {
            return self.check_merged(bytes).map(|()| Done::default());
        }
        match self.entry(index) {
            Some((_, known)) if record::is_same(known, bytes) => return Ok(Done::default()),
            Some(_) => return Err(violation!(ConflictingCommit, "two entries were committed at {index}")),
            None if index != self.log.len() as u64 + 1 => {
                return Err(violation!(ConflictingCommit, "{index} follows {}", self.log.len()));
            }
            None => {}
        }
        if record::gone(bytes).is_ok_and(|gone| !gone.is_empty()) {
            return Err(violation!(MessageLost, "{index} lost messages before anybody committed it"));
        }
        let entry = Entry::decode(bytes).map_err(malformed)?;
        self.publish(&entry, bytes, around.rules)?;
        let Done { mut settled, mut reclaimed } = Done::default();
        for record in &entry.records {
            match record {
                Record::Settle { reason, ranges } => {
                    let before = settled.len();
                    for &(first, last) in ranges {
                        self.live.take(first..last.saturating_add(1), |gone| settled.extend(gone));
                    }
                    for &offset in &settled[before..] {
                        let settled = Settled { reason: *reason, epoch, position: entry.position };
                        self.settle(offset, settled, entry.time, around)?;
                    }
                }
                Record::Reserve { site, first, runs } => {
                    let offsets = runs.iter().flat_map(|&(first, last)| first..=last);
                    for (offset, number) in offsets.zip(*first..).filter(|(offset, _)| self.live.contains(*offset)) {
                        self.reserved.entry(offset).or_insert_with(|| (site.clone(), number));
                    }
                }
                Record::Reclaim { ranges } => {
                    for offset in ranges.iter().flat_map(|&(first, last)| first..=last) {
                        if let Some((_, number)) = self.reserved.remove(&offset) {
                            self.reclaimed.insert(number);
                            reclaimed.push(offset);
                        }
                    }
                }
                _ => {}
            }
        }
        self.log.push((epoch, bytes.clone()));
        Ok(Done { settled, reclaimed })
    }

    fn publish(&mut self, entry: &Entry, bytes: &Bytes, rules: &Rules) -> Result<(), Violation> {
        self.live.insert(entry.offsets());
        if entry.messages == 0 {
            return Ok(());
        }
        let kept = kept(entry);
        for (offset, message) in record::messages(bytes).map_err(malformed)? {
            let id = super::id(&message);
            let offset = offset.0;
            let time = entry.time;
            // A message that was refused and only moves on does not count as taken.
            if let Some(value) = rules::value(rules, &message).filter(|_| !kept.contains(&offset)) {
                let window = rules.deduplicate.map_or(0, |dedup| dedup.cache.window);
                let before = self.values.insert(value, time);
                if before.is_some_and(|before| time < before + window) {
                    return Err(violation!(Duplicate, "{offset} has the value of another one, {value}"));
                }
            }
            let epoch = entry.position.epoch;
            let wait = rules::wait(rules, &message);
            self.messages.insert(offset, Known { id, epoch, time, wait, group: rules::group(rules, &message) });
            if let Some(other) = self.offsets.insert(id, offset) {
                return Err(violation!(Duplicate, "message {id} is at {other} and at {offset}"));
            }
        }
        Ok(())
    }

    fn settle(&mut self, offset: u64, settled: Settled, time: u64, around: &Around<'_>) -> Result<(), Violation> {
        self.settled.insert(offset, settled);
        self.reserved.remove(&offset);
        let Some(known) = self.messages.get(&offset) else {
            return Err(violation!(WrongState, "{offset} is live and no message"));
        };
        let reason = settled.reason;
        if let warren_queue::Kind::Stream(StreamRules { max_age, .. }) = around.rules.kind {
            return retained(known, around.rules, max_age, time, reason)
                .map_err(|what| violation!(RuleBroken, "{offset} of a stream left {what}"));
        }
        let due = known.due();
        let good = rules::allow(around.rules, reason)
            && match reason {
                SettleReason::Expired => due.is_some_and(|due| due <= time),
                SettleReason::DeadLettered => around.moved.contains_key(&offset),
                _ => true,
            };
        if good {
            Ok(())
        } else {
            Err(violation!(RuleBroken, "{offset}, due at {due:?}, left at {time} for {reason:?}"))
        }
    }

    /// Whether a leader derives the same state (promise 4). An old leader that wakes up may not
    /// know the whole history, but it must be right about what it has applied.
    pub(super) fn agrees_with(&self, queue_state: &QueueState) -> Result<(), Violation> {
        let applied = queue_state.applied().index.0;
        if applied == self.log.len() as u64 {
            let same = *queue_state.live() == self.live;
            let differ = || {
                violation!(WrongState, "{:?} is live at {applied}, and should be {:?}", queue_state.live(), self.live)
            };
            return if same { Ok(()) } else { Err(differ()) };
        }
        let settled =
            |offset: &u64| self.settled.get(offset).is_some_and(|settled| settled.position.index.0 <= applied);
        match queue_state.live().iter().flatten().find(settled) {
            Some(offset) => Err(violation!(WrongState, "{offset}, {:?}, is live at {applied}", self.settled[&offset])),
            None => Ok(()),
        }
    }
}

/// Only retention may remove messages of a stream, and retention by age only those that are old
/// enough.
fn retained(known: &Known, rules: &Rules, max_age: Option<u64>, time: u64, reason: SettleReason) -> Result<(), String> {
    if !matches!(reason, SettleReason::Expired | SettleReason::Dropped) {
        return Err(format!("for {reason:?}"));
    }
    let age = time - known.time;
    let young = max_age.is_none_or(|most| age < most);
    if rules.max_bytes.is_none() && young { Err(format!("at an age of {age} ms")) } else { Ok(()) }
}
