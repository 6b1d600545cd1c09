//! A node's store. Group commits reach it in order, after some time. A crash loses any suffix of
//! what was not synced, and faults may flip a bit or remove synced entries.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use warren_history::Rng;
use warren_replication::record;
use warren_replication::recovery::Recovery;
use warren_replication::step::Write;
use warren_types::{Boot, Epoch, Index, Position, QueueId};

type Batch = Vec<(QueueId, Option<Write>)>;

#[derive(Clone, Debug, Default)]
pub(crate) struct QueueDisk {
    epoch: Epoch,
    checkpoint: Option<Bytes>,
    /// The process that vouched for everything it had received.
    received: Option<Boot>,
    entries: BTreeMap<u64, Bytes>,
    /// The original entries of those in which a bit has flipped.
    flipped: BTreeMap<u64, Bytes>,
}

impl QueueDisk {
    /// The entry that stands for an index, and the index that it is stored under.
    fn covering(&self, index: u64) -> Option<(&u64, &Bytes)> {
        let is_merged = |entry: &Bytes| record::is_merged(entry) && record::covers(entry, Index(index));
        self.entries.range(index..).next().filter(|(last, entry)| **last == index || is_merged(entry))
    }

    fn apply(&mut self, write: Write) {
        match write {
            Write::Append { first, entries } => self.entries.extend((first.0..).zip(entries)),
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
                    let before = self.entries.insert(index.0, entry.clone());
                    let damaged = self.flipped.remove(&index.0).is_some();
                    let same = before.is_some_and(|before| record::is_same(&before, &entry));
                    assert!(damaged || same, "{index} is rewritten");
                }
            }
            Write::Merge { first, last, entry } => {
                self.entries.extract_if(first.0..last.0, |_, _| true).for_each(drop);
                self.flipped.extract_if(first.0..=last.0, |_, _| true).for_each(drop);
                self.entries.insert(last.0, entry);
            }
            Write::Checkpoint { checkpoint, release } => {
                self.checkpoint = Some(checkpoint);
                self.entries = self.entries.split_off(&(release.0 + 1));
                self.flipped = self.flipped.split_off(&(release.0 + 1));
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Disk {
    queues: BTreeMap<QueueId, QueueDisk>,
    /// Everything that was ever written, whether synced or released or not, for the oracle.
    seen: BTreeMap<QueueId, QueueDisk>,
    unsynced: VecDeque<(u64, Batch)>,
    /// Processes that were stopped in order, with everything on disk.
    clean: BTreeSet<Boot>,
}

fn apply(queues: &mut BTreeMap<QueueId, QueueDisk>, batch: Batch) {
    for (queue, write) in batch {
        match write {
            Some(write) => queues.entry(queue).or_default().apply(write),
            None => drop(queues.remove(&queue)),
        }
    }
}

impl Disk {
    pub(crate) fn write(&mut self, ticket: u64, batch: Batch) {
        // This copy forgets nothing that is released or settled.
        let forgets = |write: &Option<Write>| {
            matches!(write, Some(Write::Checkpoint { .. } | Write::Rewrite { .. } | Write::Merge { .. }))
        };
        let kept = batch.iter().filter(|(_, write)| !forgets(write));
        apply(&mut self.seen, kept.cloned().collect());
        self.unsynced.push_back((ticket, batch));
    }

    /// One fsync for up to `most` waiting batches. Returns the last ticket.
    pub(crate) fn sync(&mut self, most: usize) -> Option<u64> {
        let mut last = None;
        for _ in 0..most {
            let Some((ticket, batch)) = self.unsynced.pop_front() else { break };
            apply(&mut self.queues, batch);
            last = Some(ticket);
        }
        last
    }

    pub(crate) fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// The process is stopped in order.
    pub(crate) fn stop(&mut self, boot: Boot) {
        self.sync(usize::MAX);
        self.clean.insert(boot);
    }

    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        let survive = rng.below(self.unsynced.len() as u64 + 1) as usize;
        self.sync(survive);
        self.unsynced.clear();
        self.seen = self.queues.clone();
        // The oracle looks at entries as they were written.
        for disk in self.seen.values_mut() {
            disk.entries.append(&mut disk.flipped);
        }
    }

    /// Whether no entry is damaged.
    pub(crate) fn is_sound(&self) -> bool {
        self.queues.values().all(|disk| disk.flipped.is_empty())
    }

    /// Flips a bit in one of the queue's entries. Returns false if there are none.
    pub(crate) fn flip(&mut self, queue: QueueId, rng: &mut Rng) -> bool {
        let Some(disk) = self.queues.get_mut(&queue) else { return false };
        // The store keeps merged entries apart from the log, where damage is an error of the whole database.
        let indices: Vec<u64> =
            disk.entries.iter().filter(|(_, it)| !record::is_merged(it)).map(|(at, _)| *at).collect();
        let Some(index) = rng.pick(&indices) else { return false };
        let Some(entry) = disk.entries.get_mut(&index) else { return false };
        let mut bytes = entry.to_vec();
        let at = rng.below(bytes.len() as u64) as usize;
        bytes[at] ^= 1 << rng.below(8);
        disk.flipped.insert(index, std::mem::replace(entry, bytes.into()));
        true
    }

    /// The entry in which a bit has flipped.
    pub(crate) fn corrupt_entry(&self) -> Option<(QueueId, Position)> {
        let position = |disk: &QueueDisk| record::position(disk.flipped.values().next()?).ok();
        self.queues.iter().find_map(|(queue, disk)| Some((*queue, position(disk)?)))
    }

    /// Whether the log has the entry at this position, and has not released it.
    pub(crate) fn has(&self, queue: QueueId, position: Position) -> bool {
        let entry = self.read(queue, position.index, 1).pop();
        entry.is_some_and(|entry| record::position(&entry) == Ok(position))
    }

    /// Drops the last entries of a log, and returns its former end. If the checkpoint covers any of them, nothing but
    /// the epoch is left.
    pub(crate) fn shorten(&mut self, queue: QueueId, entries: u64) -> Option<Index> {
        let disk = self.queues.get_mut(&queue)?;
        let last = *disk.entries.keys().next_back()?;
        let from = (last + 1).saturating_sub(entries);
        if Recovery::new(queue, disk.epoch, disk.checkpoint.clone()).is_ok_and(|known| known.first().0 <= from) {
            disk.entries.split_off(&from);
        } else {
            *disk = QueueDisk { epoch: disk.epoch, ..QueueDisk::default() };
        }
        self.seen.insert(queue, disk.clone());
        Some(Index(last))
    }

    pub(crate) fn shorten_all(&mut self, entries: u64) {
        for queue in self.queues.keys().copied().collect::<Vec<_>>() {
            self.shorten(queue, entries);
        }
    }

    pub(crate) fn read(&self, queue: QueueId, first: Index, max_bytes: usize) -> Vec<Bytes> {
        let Some(disk) = self.queues.get(&queue) else { return Vec::new() };
        let mut disk = Cow::Borrowed(disk);
        if disk.received.is_some() {
            // Where entries count before they are synced, they can also be read before.
            let writes = self.unsynced.iter().flat_map(|(_, batch)| batch).filter(|(of, _)| *of == queue);
            for (_, write) in writes {
                match write {
                    Some(write) => disk.to_mut().apply(write.clone()),
                    None => disk = Cow::Owned(QueueDisk::default()),
                }
            }
        }
        let mut bytes = 0;
        std::iter::successors(disk.covering(first.0), |(last, _)| disk.covering(**last + 1))
            .take_while(|(_, entry)| {
                let more = bytes == 0 || bytes + entry.len() <= max_bytes;
                bytes += entry.len();
                more
            })
            .map(|(_, entry)| entry.clone())
            .collect()
    }

    /// An entry as it was written, whether synced or not.
    pub(crate) fn entry(&self, queue: QueueId, index: u64) -> Option<&Bytes> {
        self.seen.get(&queue)?.entries.get(&index)
    }

    pub(crate) fn recover(&self) -> Result<Vec<(QueueId, Recovery)>, String> {
        let mut found = Vec::new();
        for (queue, disk) in &self.queues {
            let mut recovery =
                Recovery::new(*queue, disk.epoch, disk.checkpoint.clone()).map_err(|error| error.to_string())?;
            for (index, entry) in &disk.entries {
                recovery.push(Index(*index), entry.clone()).map_err(|error| error.to_string())?;
            }
            let unsynced = disk.received.is_some_and(|boot| !self.clean.contains(&boot));
            found.push((*queue, recovery.received(disk.received, unsynced)));
        }
        Ok(found)
    }
}
