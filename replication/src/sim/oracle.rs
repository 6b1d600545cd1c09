//! Checks the guarantees of §2 that concern replicas: 1, 2, 4, 5 and exactly-once confirms. The oracle keeps its own
//! records, independently of all replicas.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use warren_history::violation;
use warren_types::{Epoch, Index, Lag, Offset, Position, Process, Session};

use super::disk::{Disk, stands_for};
use super::violation::{Kind, Violation, malformed};
use crate::queue_state::QueueState;
use crate::record::{self, Entry, Record};
use crate::replica::Replica;
use crate::step::Committed;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Oracle {
    /// Every entry that any leader has committed, without gaps from index 1.
    log: Vec<Bytes>,
    /// The queue state that results from this log.
    pub(crate) queue_state: QueueState,
    leaders: BTreeMap<Epoch, Process>,
    /// The last index that each epoch's leader has committed.
    epochs: BTreeMap<Epoch, Index>,
    /// The session and sequence of every committed message, with its offset.
    committed: BTreeMap<(Session, u64), u64>,
    highest: BTreeMap<Session, u64>,
    confirmed: BTreeSet<(Session, u64)>,
    /// The settled offsets, and the delivery counts of the returned ones. They are recorded apart
    /// from the queue state, which is under test.
    settled: BTreeSet<u64>,
    returned: BTreeMap<u64, u32>,
    /// All offsets ever settled, even if an unclean election has dropped the settle.
    gone: BTreeSet<u64>,
    /// All publishes ever committed, even if an unclean election has dropped them.
    ever: BTreeSet<(Session, u64)>,
    /// When its leader appended each entry.
    appended: BTreeMap<Position, u64>,
    forks: Vec<Fork>,
    /// The last index that was committed on disk. It must survive the loss of memory (§5.7).
    synced: Index,
}

/// Whether an entry has a message at or above this offset.
fn gives(entry: &Bytes, offset: Offset) -> bool {
    record::offsets(entry).is_ok_and(|offsets| !offsets.is_empty() && offsets.end > offset.0)
}

/// The entries that an unclean election has dropped.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Fork {
    /// The epoch of the unclean leader.
    epoch: Epoch,
    /// The last committed entry that this leader has.
    kept: Index,
    /// The uncommitted entries that it inherited. They follow `kept` without gaps.
    inherited: Vec<Position>,
    /// How many of these were committed by an earlier leader after the takeover.
    early: usize,
    allowed: Allowed,
    /// The entries after these that earlier leaders have committed, without gaps. Some may have
    /// been committed after the takeover.
    lost: Vec<Bytes>,
}

impl Fork {
    fn holds(&self, position: Position) -> bool {
        if self.inherited.iter().take(self.early).any(|inherited| *inherited == position) {
            return true;
        }
        let nth = position.index.0.checked_sub(self.kept.0 + 1);
        let entry = nth.and_then(|nth| self.lost.get(nth as usize));
        entry.is_some_and(|entry| record::position(entry).ok() == Some(position))
    }
}

/// The loss that the plan allows in an unclean election, and the loss that was reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Allowed {
    pub(crate) max_lag: Option<Lag>,
    /// No message below it is missing.
    pub(crate) kept: Offset,
}

impl Oracle {
    /// Everything committed so far.
    pub(crate) fn log(&self) -> &[Bytes] {
        &self.log
    }

    pub(crate) fn head(&self) -> Index {
        Index(self.log.len() as u64)
    }

    pub(super) fn position(&self, index: Index) -> Option<Position> {
        let entry = self.log.get(index.0.checked_sub(1)? as usize)?;
        record::position(entry).ok()
    }

    /// Whether the message is live, and was never settled in a log that an unclean election has dropped.
    pub(super) fn is_needed(&self, offset: u64) -> bool {
        self.queue_state.live().contains(offset) && !self.gone.contains(&offset)
    }

    /// Whether this is the committed entry at the index, with all bodies that are needed.
    pub(super) fn is_intact(&self, index: Index, entry: &Bytes) -> bool {
        stands_for(entry, &self.log[index.0 as usize - 1])
            && record::gone(entry).is_ok_and(|gone| !gone.into_iter().flatten().any(|offset| self.is_needed(offset)))
    }

    pub(crate) fn on_appended(&mut self, position: Position, now: u64) {
        self.appended.entry(position).or_insert(now);
    }

    /// §6.3: the committed entries that an unclean leader lacks are lost. Checks that this is no
    /// more than the plan allows, and no more than was reported. Returns the number of messages
    /// lost.
    pub(crate) fn on_unclean(&mut self, epoch: Epoch, replica: &Replica, allowed: Allowed) -> Result<u64, Violation> {
        let mut kept = self.head();
        while self.position(kept).is_some_and(|position| !replica.holds(position)) {
            kept = kept.before();
        }
        if kept < self.synced {
            return Err(violation!(
                ExcessLoss,
                "{} was committed on disk, and epoch {epoch} begins with {kept}",
                self.synced
            ));
        }
        let lost = self.log.split_off(kept.0 as usize);
        let inherited = std::iter::successors(Some(kept.next()), |index| Some(index.next()));
        let inherited = inherited.map_while(|index| replica.position_at(index)).collect();
        let fork = Fork { epoch, kept, inherited, early: 0, allowed, lost };
        let cost = self.cost(&fork)?;
        let kept = std::mem::take(&mut self.log);
        let Self { leaders, confirmed, gone, ever, appended, mut forks, synced, .. } = std::mem::take(self);
        forks.push(fork);
        *self = Self { leaders, confirmed, gone, ever, appended, forks, synced, ..Self::default() };
        for bytes in kept {
            self.take(bytes, None)?;
        }
        self.revive(replica)?;
        self.epochs.insert(epoch, self.head());
        Ok(cost.messages)
    }

    /// Commits again the entries that a leader has applied, if an earlier unclean election had dropped them.
    fn revive(&mut self, replica: &Replica) -> Result<(), Violation> {
        while self.head() < replica.commit().max(replica.state.log.offload.included)
            && let Some(bytes) = self.revived(replica)
        {
            self.take(bytes, None)?;
        }
        Ok(())
    }

    fn revived(&self, replica: &Replica) -> Option<Bytes> {
        let index = self.head().next();
        let lost = self.forks.iter().filter_map(|fork| fork.lost.get(index.0.checked_sub(fork.kept.0 + 1)? as usize));
        let mut held = lost.filter(|bytes| record::position(bytes).is_ok_and(|position| replica.holds(position)));
        held.next().cloned()
    }

    /// The amount of lost data, or an error if that is more than allowed.
    fn cost(&self, fork: &Fork) -> Result<Lag, Violation> {
        let allowed = fork.allowed;
        let mut cost = Lag::default();
        let mut times: Vec<u64> = Vec::new();
        for bytes in &fork.lost {
            let entry = Entry::decode(bytes).map_err(malformed)?;
            cost.messages += u64::from(entry.messages);
            cost.bytes += bytes.len() as u64;
            times.extend(self.appended.get(&entry.position));
            if entry.messages > 0 && entry.first_offset < allowed.kept {
                return Err(violation!(
                    ExcessLoss,
                    "{} is lost, although everything below {} was reported as kept",
                    entry.first_offset,
                    allowed.kept
                ));
            }
        }
        cost.micros = times.last().zip(times.first()).map_or(0, |(last, first)| last - first);
        if let Some(max) = allowed.max_lag
            && (cost.messages > max.messages || cost.bytes > max.bytes || cost.micros > max.micros)
        {
            return Err(violation!(ExcessLoss, "{cost:?} is lost, allowed is {max:?}"));
        }
        Ok(cost)
    }

    /// Handles a commit by a leader that an unclean election has already replaced. The entry is lost too, and the total
    /// loss must stay within the limits (§6.3).
    fn on_left_behind(&mut self, nth: usize, index: Index, bytes: Bytes) -> Result<(), Violation> {
        let Some(mut fork) = self.forks.get(nth).cloned() else { return Ok(()) };
        let Some(at) = index.0.checked_sub(fork.kept.0 + 1) else { return Ok(()) };
        let entry = Entry::decode(&bytes).map_err(malformed)?;
        let taken_over = fork.inherited.get(at as usize) == Some(&entry.position) && fork.lost.is_empty();
        if taken_over {
            // The next leader has this entry and will commit it too.
            fork.early = fork.early.max(at as usize + 1);
        } else if fork.lost.is_empty() && fork.early > 0 {
            fork.kept = Index(fork.kept.0 + fork.early as u64);
            fork.inherited.drain(..fork.early);
            fork.early = 0;
        }
        let at = index.0 - (fork.kept.0 + 1);
        match fork.lost.get(at as usize) {
            Some(known) if record::is_same(known, &bytes) => return Ok(()),
            Some(_) => {
                return Err(violation!(ConflictingCommit, "index {index} was committed twice, differently, and lost"));
            }
            None if taken_over || at as usize == fork.lost.len() => {}
            None => {
                return Err(violation!(
                    ConflictingCommit,
                    "index {index} is committed far behind what was kept, {}",
                    fork.kept
                ));
            }
        }
        for record in &entry.records {
            if let Record::Publish { session, runs, .. } = record {
                let sequences = runs.iter().flat_map(|&(first, last)| first..=last);
                self.ever.extend(sequences.map(|sequence| (*session, sequence)));
            }
            if let Record::Settle { ranges, .. } = record {
                self.gone.extend(ranges.iter().flat_map(|(first, last)| *first..=*last));
            }
        }
        if !taken_over {
            fork.lost.push(bytes);
            self.cost(&fork)?;
        }
        self.forks[nth] = fork;
        Ok(())
    }

    /// Guarantee 2: an epoch has one leader, which has all entries committed in lower epochs. A leader may start so
    /// late that higher epochs have continued without it.
    pub(crate) fn on_leading(&mut self, process: Process, replica: &Replica) -> Result<(), Violation> {
        let epoch = replica.known_epoch();
        let leader = *self.leaders.entry(epoch).or_insert(process);
        if leader != process {
            return Err(violation!(TwoLeaders, "{leader:?} and {process:?} both lead epoch {epoch}"));
        }
        let current = self.forks.last().is_none_or(|fork| fork.epoch <= epoch);
        if current && !self.forks.is_empty() {
            self.revive(replica)?;
        }
        let head = self.epochs.range(..epoch).map(|(_, head)| *head).max();
        if let Some(position) = head.and_then(|head| self.position(head))
            && current
            && !replica.holds(position)
        {
            return Err(violation!(
                LeaderLacksCommit,
                "the leader of epoch {epoch} lacks {position:?}, its log ends at {:?}",
                replica.last()
            ));
        }
        Ok(())
    }

    /// Guarantees 2, 4 and 5: the entry committed at an index never changes, and the sequences of a session are
    /// committed in order and once.
    pub(crate) fn on_committed(
        &mut self,
        epoch: Epoch,
        effects: &Committed,
        stored: Option<Bytes>,
    ) -> Result<(), Violation> {
        let index = effects.index;
        let bytes = effects
            .entry
            .clone()
            .or(stored)
            .ok_or_else(|| violation!(Unreadable, "entry {index} is neither in memory nor stored"))?;
        if let Some(nth) = self.forks.iter().position(|fork| fork.epoch > epoch) {
            return self.on_left_behind(nth, index, bytes);
        }
        if let Some(known) = self.log.get(index.0 as usize - 1) {
            let same = record::is_same(known, &bytes);
            return if same {
                Ok(())
            } else {
                Err(violation!(ConflictingCommit, "index {index} was committed twice, differently"))
            };
        }
        if index != self.head().next() {
            return Err(violation!(ConflictingCommit, "index {index} is committed after {}", self.head()));
        }
        self.take(bytes, Some(effects))?;
        self.epochs.insert(epoch, self.head());
        Ok(())
    }

    /// Whether all committed entries are on this disk.
    pub(crate) fn is_on(&self, disk: &Disk) -> bool {
        disk.holds(super::QUEUE, &self.log)
    }

    /// Records that the entry just committed is on the disks of all in-sync members.
    pub(crate) fn on_synced(&mut self, epoch: Epoch, index: Index) {
        if self.forks.iter().all(|fork| fork.epoch <= epoch) {
            self.synced = self.synced.max(index);
        }
    }

    /// Adds the next entry of the log, and checks the effects that a leader has reported for it.
    fn take(&mut self, bytes: Bytes, effects: Option<&Committed>) -> Result<(), Violation> {
        let entry = Entry::decode(&bytes).map_err(malformed)?;
        let index = entry.position.index;
        // The offset of a lost message must not be given to another one, since a consumer may still
        // hold the lost message.
        let again = self.forks.iter().filter(|fork| fork.epoch <= entry.position.epoch && entry.messages > 0);
        if let Some(fork) = again.clone().find(|fork| fork.lost.iter().any(|lost| gives(lost, entry.first_offset))) {
            return Err(violation!(
                OffsetReused,
                "{} is given out again after epoch {}",
                entry.first_offset,
                fork.epoch
            ));
        }
        if entry.messages > 0 && entry.first_offset < self.queue_state.next_offset() {
            return Err(violation!(OffsetReused, "entry {index} begins at {}, which is taken", entry.first_offset));
        }
        let mut expected = Committed {
            index,
            time: entry.time,
            expiring: entry.expiring,
            first_offset: entry.first_offset,
            weights: record::weights(&bytes).map_err(malformed)?,
            entry: effects.and_then(|effects| effects.entry.clone()),
            ..Committed::default()
        };
        self.queue_state.apply(&entry, Some(&mut expected));
        let effects = effects.unwrap_or(&expected);
        if expected != *effects {
            return Err(violation!(WrongState, "entry {index} did {effects:?} but should have done {expected:?}"));
        }
        let messages: BTreeMap<_, _> = record::messages(&bytes).map_err(malformed)?.into_iter().collect();
        let sessions = effects.confirmed.iter().flat_map(|(session, runs)| {
            runs.iter().flat_map(|confirm| confirm.first..=confirm.last).map(|sequence| (*session, sequence))
        });
        for ((session, sequence), offset) in sessions.zip(entry.offsets().map(Offset)) {
            match messages.get(&offset) {
                Some(message) if message.body == super::publisher::body(&session, sequence) => {}
                Some(_) => return Err(violation!(WrongState, "{session:?} {sequence} is stored with another message")),
                // §6.3: an unclean leader may commit a compacted entry again.
                None if self.gone.contains(&offset.0) => {}
                None => return Err(violation!(BodyLost, "entry {index} lacks the body of {offset}, which is live")),
            }
            self.ever.insert((session, sequence));
            if self.committed.insert((session, sequence), offset.0).is_some() {
                return Err(violation!(Duplicate, "{session:?} {sequence} is in the queue twice"));
            }
            let highest = self.highest.entry(session).or_default();
            if *highest >= sequence {
                return Err(violation!(OutOfOrder, "{session:?} {sequence} comes after {highest}"));
            }
            *highest = sequence;
        }
        self.count(effects)?;
        self.log.push(bytes);
        Ok(())
    }

    /// Guarantees 4 and 6: a message is settled once and permanently, and each return raises the delivery count by one.
    fn count(&mut self, effects: &Committed) -> Result<(), Violation> {
        let index = effects.index;
        for (offset, count) in &effects.returned {
            let before = self.returned.insert(offset.0, *count).unwrap_or(0);
            if *count != before + 1 {
                return Err(violation!(WrongCount, "entry {index} returns {offset} with count {count} after {before}"));
            }
        }
        for offset in effects.settled.iter().cloned().flatten() {
            if offset >= self.queue_state.next_offset().0 || !self.settled.insert(offset) {
                return Err(violation!(SettledTwice, "entry {index} settles {offset}, which is not live"));
            }
            self.gone.insert(offset);
        }
        let now = |offset: u64| effects.settled.iter().any(|gone| gone.contains(&offset));
        let revived = effects.returned.iter().find(|(offset, _)| self.settled.contains(&offset.0) && !now(offset.0));
        revived.map_or(Ok(()), |(offset, _)| {
            Err(violation!(SettledTwice, "entry {index} returns {offset}, which is settled"))
        })
    }

    /// Whether this publish was ever committed, even if an unclean election has dropped it.
    pub(crate) fn has_committed(&self, session: Session, sequence: u64) -> bool {
        self.ever.contains(&(session, sequence))
    }

    /// Guarantee 1: a confirmed message was committed.
    pub(crate) fn on_confirmed(&mut self, session: Session, sequence: u64) -> Result<(), Violation> {
        if !self.ever.contains(&(session, sequence)) {
            return Err(violation!(FalseConfirm, "{session:?} {sequence} is confirmed and in no committed entry"));
        }
        if !self.confirmed.insert((session, sequence)) {
            return Err(violation!(FalseConfirm, "{session:?} {sequence} is confirmed twice"));
        }
        Ok(())
    }

    /// Checks that the replica has applied only committed entries. At the end of the committed log
    /// its state must be the expected one.
    pub(crate) fn check(&self, who: Process, replica: &Replica, disk: &Disk) -> Result<(), Violation> {
        // §3: only messages that were settled permanently may lack their body.
        let live = replica.queue_state().live();
        if let Some(lost) = disk.gone().find(|offset| live.contains(*offset) && !self.gone.contains(offset)) {
            return Err(violation!(BodyLost, "{who:?} has {lost} live, and without its body"));
        }
        let applied = replica.queue_state().applied();
        if applied.index > Index(0) && self.position(applied.index) != Some(applied) {
            if self.forks.iter().any(|fork| fork.holds(applied)) {
                return Ok(());
            }
            return Err(violation!(
                UncommittedApplied,
                "{who:?} has applied {applied:?}, committed is {:?}",
                self.position(applied.index)
            ));
        }
        if applied.index == self.head() && *replica.queue_state() != self.queue_state && replica.is_complete() {
            return Err(violation!(
                WrongState,
                "{who:?} is at the head with {:?} instead of {:?}",
                replica.queue_state(),
                self.queue_state
            ));
        }
        if replica.durable() > replica.last().index {
            return Err(violation!(Invariant, "{who:?} is durable to {} of {:?}", replica.durable(), replica.last()));
        }
        Ok(())
    }
}
