//! A node's disk for one queue. Writes reach it in order and after a delay. A crash loses any
//! suffix of the unsynced writes, and bits may flip.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use warren_history::{Rng, violation};
use warren_types::{Boot, Epoch, Index, QueueId};

use super::QUEUE;
use super::violation::{Kind, Violation};
use crate::message::MirrorMessage;
use crate::ranges::RangeSet;
use crate::record;
use crate::recovery::Recovery;
use crate::replica::Replica;
use crate::step::Write;

/// Whether a stored entry is a form of the original one, or a merged entry that includes it.
pub(super) fn stands_for(stored: &Bytes, original: &Bytes) -> bool {
    let includes = || {
        let merged = record::position(stored).ok()?;
        let position = record::position(original).ok()?;
        Some(merged.epoch == position.epoch && record::covers(stored, position.index))
    };
    if record::is_merged(stored) { includes() == Some(true) } else { record::is_same(stored, original) }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Disk {
    epoch: Epoch,
    checkpoint: Option<Bytes>,
    /// The process that reported entries as durable on receipt, and the last process that shut down cleanly.
    received: Option<Boot>,
    clean: Option<Boot>,
    entries: BTreeMap<u64, Bytes>,
    unsynced: VecDeque<Write>,
    /// How many of these are from earlier processes. The operating system still has them, and the
    /// next sync includes them.
    inherited: u64,
    synced: u64,
    /// The entries with a flipped bit; 0 stands for the checkpoint.
    flipped: BTreeSet<u64>,
    /// The repaired entries. An entry may be repaired twice, if it was requested again before the first reply arrived.
    repaired: BTreeSet<u64>,
    /// Describes a rewrite that should not have happened.
    pub(crate) wrong: Option<String>,
}

impl Disk {
    pub(crate) fn write(&mut self, write: Write) {
        self.unsynced.push_back(write);
    }

    pub(crate) fn unsynced(&self) -> u64 {
        self.unsynced.len() as u64
    }

    /// Whether these entries, the first of the queue, are all on the disk. Those released by a
    /// checkpoint count too.
    pub(crate) fn holds(&self, queue: QueueId, log: &[Bytes]) -> bool {
        let base = match &self.checkpoint {
            None => Index(0),
            some => Recovery::new(queue, self.epoch, some.clone()).map_or(Index(0), |recovery| recovery.base()),
        };
        (1..)
            .zip(log)
            .skip(base.0 as usize)
            .all(|(index, entry)| self.covering(index).is_some_and(|(_, stored)| stands_for(stored, entry)))
    }

    /// The entry that stands for an index, and the index that it is stored under.
    fn covering(&self, index: u64) -> Option<(&u64, &Bytes)> {
        let is_merged = |entry: &Bytes| record::is_merged(entry) && record::covers(entry, Index(index));
        self.entries.range(index..).next().filter(|(last, entry)| **last == index || is_merged(entry))
    }

    /// §1, §5.1: checks a mirror's report against the data that would survive a power failure. The disk must have the
    /// entry, an epoch that fences older leaders, and no entry that differs from the mirror's log.
    pub(crate) fn check_report(&self, replica: &Replica, message: &MirrorMessage) -> Result<(), Violation> {
        let MirrorMessage::Durable { epoch, index, received: false, .. } = message else { return Ok(()) };
        if *index == Index(0) {
            return Ok(());
        }
        let is_released =
            || Recovery::new(QUEUE, self.epoch, self.checkpoint.clone()).is_ok_and(|it| it.first() > *index);
        if self.covering(index.0).is_none() && !self.flipped.contains(&0) && !is_released() {
            return Err(violation!(UnsyncedReport, "{index} is reported, and is not on the disk"));
        }
        if self.epoch < *epoch {
            return Err(violation!(
                EpochNotDurable,
                "{index} is reported in epoch {epoch}, epoch {} is on the disk",
                self.epoch
            ));
        }
        let sound = self.entries.iter().filter(|(index, _)| !self.flipped.contains(index));
        let mut parted = sound.rev().filter_map(|(_, entry)| record::position(entry).ok()).filter(|position| {
            position.index > replica.last().index
                || replica.position_at(position.index).is_some_and(|known| known != *position)
        });
        match parted.next() {
            Some(position) => {
                Err(violation!(DivergentDisk, "{index} is reported, and {position:?} of another log is on the disk"))
            }
            None => Ok(()),
        }
    }

    /// Whether everything can be read back.
    pub(crate) fn is_sound(&self) -> bool {
        self.flipped.is_empty()
    }

    /// Flips a bit of an entry or of the checkpoint. Returns false if there is none.
    pub(super) fn flip(&mut self, rng: &mut Rng) -> bool {
        // The store keeps merged entries apart from the log, where damage is an error of the whole database.
        let entries: Vec<u64> =
            self.entries.iter().filter(|(_, it)| !record::is_merged(it)).map(|(at, _)| *at).collect();
        let damage = |bytes: &mut Bytes, rng: &mut Rng| {
            let mut flipped = bytes.to_vec();
            let at = rng.below(flipped.len() as u64) as usize;
            flipped[at] ^= 1 << rng.below(8);
            *bytes = flipped.into();
        };
        if let Some(checkpoint) = self.checkpoint.as_mut().filter(|_| rng.permille(150)) {
            damage(checkpoint, rng);
            return self.flipped.insert(0);
        }
        // Damage to the last entries has the most consequences.
        let index = if rng.permille(250) { entries.last().copied() } else { rng.pick(&entries) };
        let Some((index, entry)) = index.and_then(|index| Some((index, self.entries.get_mut(&index)?))) else {
            return false;
        };
        damage(entry, rng);
        self.flipped.insert(index)
    }

    /// Drops the last entries. If the checkpoint covers any of them, nothing but the epoch is left.
    pub(super) fn shorten(&mut self, entries: u64) {
        self.power_loss(0);
        let from = self.entries.keys().next_back().map_or(0, |last| (last + 1).saturating_sub(entries));
        if Recovery::new(QUEUE, self.epoch, self.checkpoint.clone()).is_ok_and(|known| known.first().0 <= from) {
            self.entries.split_off(&from);
        } else {
            *self = Self { epoch: self.epoch, ..Self::default() };
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.unsynced.is_empty()
    }

    /// Syncs up to this many writes. Returns the ordinal of the last one.
    pub(crate) fn sync(&mut self, limit: u64) -> u64 {
        for _ in 0..limit.saturating_add(self.inherited) {
            let Some(write) = self.unsynced.pop_front() else { break };
            self.apply(write);
            match self.inherited {
                0 => self.synced += 1,
                _ => self.inherited -= 1,
            }
        }
        self.synced
    }

    /// The ordinal of the last write that the store has accepted, synced or not.
    pub(super) fn taken(&self) -> u64 {
        self.synced + self.unsynced.len() as u64 - self.inherited
    }

    /// Shuts the process down cleanly, with everything on disk.
    pub(super) fn stop(&mut self, boot: Boot) {
        self.sync(u64::MAX);
        self.process_crash();
        self.clean = Some(boot);
    }

    /// Simulates a process crash or a power failure. Only some of the unsynced writes survive a power failure.
    pub(super) fn crash(&mut self, rng: &mut Rng) {
        if rng.permille(500) {
            self.process_crash();
        } else {
            self.power_loss(rng.below(self.unsynced.len() as u64 + 1));
        }
    }

    /// Simulates a process crash. The operating system still has the writes.
    pub(crate) fn process_crash(&mut self) {
        self.inherited = self.unsynced.len() as u64;
        self.synced = 0;
    }

    /// Simulates a power failure, in which only the first `survive` unsynced writes have reached the disk.
    pub(crate) fn power_loss(&mut self, survive: u64) {
        self.unsynced.truncate(survive as usize);
        self.process_crash();
        self.sync(0);
    }

    fn apply(&mut self, write: Write) {
        match write {
            Write::Append { first, entries } => {
                for (index, entry) in (first.0..).zip(entries) {
                    self.entries.insert(index, entry);
                }
            }
            Write::Truncate { from, .. } => {
                self.entries.split_off(&from.0);
                self.flipped.split_off(&from.0);
            }
            Write::Install { checkpoint, .. } => {
                self.entries.clear();
                self.flipped.clear();
                self.checkpoint = Some(checkpoint);
            }
            Write::Epoch(epoch) => self.epoch = epoch,
            Write::Received(by) => self.received = by,
            Write::Rewrite { entries, .. } => {
                for (index, entry) in entries {
                    if let Err(what) = self.rewrite(index, entry) {
                        self.wrong.get_or_insert(format!("entry {index} is rewritten: {what}"));
                    }
                }
            }
            Write::Merge { first, last, entry } => {
                if let Err(what) = self.merge(first..=last, entry) {
                    self.wrong.get_or_insert(format!("entries {first} to {last} are merged: {what}"));
                }
            }
            Write::Checkpoint { checkpoint, release } => {
                self.checkpoint = Some(checkpoint);
                self.entries = self.entries.split_off(&(release.0 + 1));
                self.flipped = self.flipped.split_off(&(release.0 + 1));
            }
        }
    }

    /// §3: a rewritten entry must be the same entry, and must still have every message that is live for a process that
    /// starts from this disk.
    fn rewrite(&mut self, index: Index, entry: Bytes) -> Result<(), String> {
        if self.flipped.remove(&index.0) || self.repaired.contains(&index.0) {
            self.repaired.insert(index.0);
            self.entries.insert(index.0, entry);
            return Ok(());
        }
        if self.flipped.contains(&0) {
            // The checkpoint is damaged, so the live messages are unknown.
            self.entries.insert(index.0, entry);
            return Ok(());
        }
        let checkpoint = self.checkpoint.clone().ok_or("without a checkpoint")?;
        let known = Recovery::new(QUEUE, self.epoch, Some(checkpoint)).map_err(|error| error.to_string())?;
        let before = self.entries.insert(index.0, entry.clone()).ok_or("it is not there")?;
        if index >= known.first() {
            return Err("it is behind the checkpoint".to_owned());
        }
        if !record::is_same(&before, &entry) || entry.len() > before.len() {
            return Err("as another one".to_owned());
        }
        let gone = |entry| record::gone(entry).map_err(|error| error.to_string());
        let lost = gone(&entry)?;
        let missed = RangeSet::from_iter(gone(&before)?);
        let live = |offset: &u64| known.queue_state().live().contains(*offset) && !missed.contains(*offset);
        match lost.into_iter().flatten().find(live) {
            Some(offset) => Err(format!("without {offset}, which the checkpoint has as live")),
            None => Ok(()),
        }
    }

    /// §3: a merged entry must have the offsets of the entries that it replaces. None of their messages may be live for a
    /// process that starts from this disk.
    fn merge(&mut self, indexes: RangeInclusive<Index>, merged: Bytes) -> Result<(), String> {
        let indexes = indexes.start().0..=indexes.end().0;
        let replaced: Vec<_> = self.entries.extract_if(indexes.clone(), |_, _| true).collect();
        let flipped: Vec<_> = self.flipped.extract_if(indexes.clone(), |_| true).collect();
        self.entries.insert(*indexes.end(), merged.clone());
        let known = Recovery::new(QUEUE, self.epoch, self.checkpoint.clone()).map_err(|error| error.to_string())?;
        let all = record::offsets(&merged).map_err(|error| error.to_string())?;
        for (index, entry) in replaced.iter().filter(|(index, _)| !flipped.contains(index)) {
            let offsets = record::offsets(entry).map_err(|error| error.to_string())?;
            if !stands_for(&merged, entry)
                || !offsets.is_empty() && (offsets.start < all.start || all.end < offsets.end)
            {
                return Err(format!("{index} is not part of the result"));
            }
            let messages = record::messages(entry).map_err(|error| error.to_string())?;
            if let Some((offset, _)) = messages.iter().find(|(offset, _)| known.queue_state().live().contains(offset.0))
            {
                return Err(format!("without {offset}, which the checkpoint has as live"));
            }
        }
        Ok(())
    }

    /// The offsets of the messages that were removed from entries.
    pub(crate) fn gone(&self) -> impl Iterator<Item = u64> + '_ {
        let sound = self.entries.iter().filter(|(index, _)| !self.flipped.contains(index));
        sound.filter_map(|(_, entry)| record::gone(entry).ok()).flatten().flatten()
    }

    pub(crate) fn read(&self, first: Index, limit: u64) -> Vec<Bytes> {
        if self.received.is_some() && !self.is_idle() {
            // Writes that count before they are synced are also readable before.
            let mut seen = Self { received: None, ..self.clone() };
            seen.sync(u64::MAX);
            seen.received = None;
            return seen.read(first, limit);
        }
        let dense = std::iter::successors(self.covering(first.0), |(last, _)| self.covering(**last + 1));
        dense.take(limit as usize).map(|(_, entry)| entry.clone()).collect()
    }

    /// Recovers from the data that the operating system has. A gap in the entries is an error, because only the
    /// protocol's own writes can have caused it.
    pub(crate) fn recover(&self, queue: QueueId, whole: bool) -> Result<Recovery, String> {
        let mut seen = self.clone();
        seen.sync(u64::MAX);
        seen.recover_synced(queue, whole)
    }

    fn recover_synced(&self, queue: QueueId, whole: bool) -> Result<Recovery, String> {
        let mut recovery =
            Recovery::new(queue, self.epoch, self.checkpoint.clone()).map_err(|error| error.to_string())?;
        let first = if whole { 0 } else { recovery.first().0 };
        for (index, entry) in self.entries.range(first..) {
            recovery.push(Index(*index), entry.clone()).map_err(|error| {
                format!("{error} (found {:?})", self.entries.values().map(record::position).collect::<Vec<_>>())
            })?;
        }
        Ok(recovery.received(self.received, self.received.is_some() && self.received != self.clean))
    }
}
