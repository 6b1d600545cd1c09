//! The simulated bucket, and the checks of §7 that compare it with the committed log.

use std::collections::BTreeMap;

use bytes::Bytes;
use warren_history::violation;
use warren_types::{Index, Offset};

use super::QUEUE;
use super::disk::Disk;
use super::oracle::Oracle;
use super::violation::{Kind, Violation, malformed};
use crate::archive::{Archive, ArchivedCheckpoint, Replay, WriterId};
use crate::queue_state::QueueState;
use crate::record::{self, Entry};
use crate::replica::Replica;

#[derive(Debug, Default)]
pub(super) struct Bucket {
    pub(super) is_down: bool,
    /// By writer, last entry and first entry.
    objects: BTreeMap<(WriterId, Index, Index), Vec<Bytes>>,
    pub(super) checkpoints: Vec<(ArchivedCheckpoint, Bytes)>,
}

impl Bucket {
    pub(super) fn put(&mut self, writer: WriterId, first: Index, entries: Vec<Bytes>) {
        self.objects.insert((writer, Index(first.0 + entries.len() as u64 - 1), first), entries);
    }

    /// Deletes the objects that end at or before this entry, and returns their number.
    pub(super) fn delete(&mut self, through: Index) -> u64 {
        let before = self.objects.len();
        self.objects.retain(|(_, last, _), _| *last > through);
        (before - self.objects.len()) as u64
    }

    /// Finds an entry as a reader does: only among the objects of the writer that the archive names.
    fn entry(&self, archive: &Archive, index: Index) -> Option<Bytes> {
        let writer = archive.run_of(index)?.writer;
        let mut listed = self.objects.range((writer, index, Index(0))..(writer, Index(u64::MAX), Index(0)));
        listed.find_map(|((.., first), entries)| entries.get(index.0.checked_sub(first.0)? as usize).cloned())
    }

    /// §7.3: the replica finds every live message, on its disk or in the bucket. Returns the number of bucket reads.
    pub(super) fn check_readable(&self, replica: &Replica, disk: &Disk, oracle: &Oracle) -> Result<u64, Violation> {
        let state = replica.queue_state();
        if oracle.position(replica.commit()) != Some(state.applied()) || !disk.is_sound() || !disk.is_idle() {
            return Ok(0);
        }
        let offloaded = replica.offloaded();
        let mut reads = 0;
        let mut unread = Index(0);
        for (index, original) in (1..=replica.commit().0).map(Index).zip(oracle.log()) {
            let mut offsets = record::offsets(original).map_err(malformed)?;
            let Some(offset) = offsets.find(|offset| oracle.is_needed(*offset)) else { continue };
            let located = replica.locate(Offset(offset));
            if located > index {
                return Err(violation!(OffloadLost, "{offset} is in entry {index}, and is searched from {located} on"));
            }
            // A lagging replica serves no reads, and may not know that earlier objects have expired.
            let first = if replica.commit() == oracle.head() { located.max(unread) } else { index };
            for at in (first.0..=index.0).map(Index) {
                let found = match replica.archive().filter(|_| offloaded.contains(&at)) {
                    Some(archive) => self.entry(archive, at).inspect(|_| reads += 1),
                    None => disk.read(at, 1).pop(),
                };
                if !found.is_some_and(|found| oracle.is_intact(at, &found)) {
                    return Err(violation!(OffloadLost, "entry {at} is needed for {offset}; {:?}", replica.archive()));
                }
            }
            unread = index.next();
        }
        Ok(reads)
    }

    /// §7.2: the archive holds the committed entries. With `is_whole`, it lacks no unexpired entry and no body.
    pub(super) fn check_entries(&self, oracle: &Oracle, is_whole: bool) -> Result<(), Violation> {
        let Some(archive) = oracle.queue_state.archive() else { return Ok(()) };
        for index in (archive.expired.0 + 1..=archive.end.0).map(Index) {
            let is_right = match self.entry(archive, index) {
                Some(entry) if is_whole => entry == oracle.log()[index.0 as usize - 1],
                Some(entry) => oracle.is_intact(index, &entry),
                None => !is_whole && archive.run_of(index).is_none(),
            };
            if !is_right {
                return Err(violation!(NotRestorable, "entry {index} is missing or altered in {archive:?}"));
            }
        }
        Ok(())
    }

    /// Every usable checkpoint replays to the committed state at the archive's end. Returns the number of replays.
    pub(super) fn check_replays(&self, oracle: &Oracle) -> Result<u64, Violation> {
        let Some(archive) = oracle.queue_state.archive() else { return Ok(0) };
        let mut expected = QueueState::default();
        for entry in &oracle.log()[..archive.end.0 as usize] {
            expected.apply(&Entry::decode(entry).map_err(malformed)?, None);
        }
        if expected.live() != oracle.queue_state.live() || !expected.counts().eq(oracle.queue_state.counts()) {
            return Err(violation!(NotRestorable, "uploads have stopped before the last change: {archive:?}"));
        }
        let mut replays = 0;
        for (ArchivedCheckpoint { at, needed, .. }, bytes) in &self.checkpoints {
            let is_covered = at.index <= archive.end && archive.covers(*needed..archive.end.next());
            let is_merged = |index| self.entry(archive, Index(index)).is_some_and(|entry| record::is_merged(&entry));
            if !is_covered || oracle.position(at.index) != Some(*at) || (at.index.0 + 1..=archive.end.0).any(is_merged)
            {
                continue;
            }
            let mut replay = Replay::new(QUEUE, bytes).map_err(malformed)?;
            let mut unseen = replay.state().live().clone();
            for index in (needed.0..=archive.end.0).map(Index) {
                let entry = Entry::decode(&self.entry(archive, index).unwrap_or_default()).map_err(malformed)?;
                unseen.remove(entry.offsets());
                if index > at.index {
                    replay.apply(&entry);
                }
            }
            if !unseen.is_empty() || *replay.state() != expected {
                return Err(violation!(NotRestorable, "the replay from {at:?} lacks {unseen:?}: {replay:?}"));
            }
            replays += 1;
        }
        Ok(replays)
    }
}
