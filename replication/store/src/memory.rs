//! An in-memory store for tests and simulations. It gives the same guarantees as the database, and can simulate a power
//! loss: [`MemoryStore::crash`] drops any suffix of the unsynced writes, as a real disk may.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_replication::step::Write;
use warren_types::{Boot, Epoch, Index, QueueId};

use crate::error::StoreError;
use crate::extent::Extent;
use crate::{LogStore, StoredQueue};

/// One batch, as committed.
type Batch = Vec<(QueueId, Option<Write>)>;

/// Logs in memory.
#[derive(Debug, Default)]
pub struct MemoryStore {
    disk: Mutex<Disk>,
}

#[derive(Debug, Default)]
struct Disk {
    /// The state that reads see.
    current: Queues,
    /// The state that survives a crash.
    synced: Queues,
    /// The batches that are in `current` but not in `synced`.
    unsynced: Vec<Batch>,
    crashed: bool,
}

type Queues = BTreeMap<QueueId, Stored>;

#[derive(Clone, Debug, Default)]
struct Stored {
    epoch: Epoch,
    checkpoint: Option<Bytes>,
    received: Option<Boot>,
    extent: Extent,
    /// By their last index, each with its first index.
    entries: BTreeMap<u64, (u64, Bytes)>,
}

impl Stored {
    /// The consecutive entries from this index on, each with its last index.
    fn entries(&self, first: u64) -> impl Iterator<Item = (Index, &Bytes)> {
        let covering = |index: u64| self.entries.range(index..).find(|(_, (first, _))| *first <= index);
        let first = covering(first).filter(|_| first >= self.extent.first);
        let found = std::iter::successors(first, move |(last, _)| covering(**last + 1));
        found.map(|(last, (_, entry))| (Index(*last), entry))
    }

    fn insert(&mut self, index: u64, entry: &Bytes) {
        self.entries.insert(index, (index, entry.clone()));
    }
}

impl MemoryStore {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power loss, which the oldest `keep` unsynced batches survive.
    ///
    /// # Errors
    /// None in practice, because `write` has already validated each batch.
    pub fn crash(&self, keep: usize) -> Result<(), StoreError> {
        let mut disk = self.disk.lock();
        disk.unsynced.truncate(keep);
        disk.crashed = true;
        let Disk { current, synced, unsynced, .. } = &mut *disk;
        unsynced.drain(..).try_for_each(|batch| apply(synced, &batch))?;
        current.clone_from(synced);
        Ok(())
    }
}

fn apply(queues: &mut Queues, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
    // A batch must be applied atomically, so validate it first.
    let mut extents: BTreeMap<QueueId, Extent> = BTreeMap::new();
    for (queue, write) in batch {
        let before = extents
            .get(queue)
            .copied()
            .unwrap_or_else(|| queues.get(queue).map(|stored| stored.extent).unwrap_or_default());
        let after = write.as_ref().map_or(Ok(Extent::default()), |write| before.after(*queue, write))?;
        extents.insert(*queue, after);
    }
    for (queue, write) in batch {
        let Some(write) = write else {
            queues.remove(queue);
            continue;
        };
        let stored = queues.entry(*queue).or_default();
        stored.extent = stored.extent.after(*queue, write)?;
        match write {
            Write::Append { first, entries } => {
                (first.0..).zip(entries).for_each(|(index, entry)| stored.insert(index, entry));
            }
            Write::Truncate { .. } => {
                stored.entries.split_off(&stored.extent.next);
            }
            Write::Install { checkpoint, .. } => {
                stored.entries.clear();
                stored.checkpoint = Some(checkpoint.clone());
            }
            Write::Epoch(epoch) => stored.epoch = *epoch,
            Write::Received(by) => stored.received = *by,
            Write::Rewrite { entries, .. } => {
                entries.iter().for_each(|(index, entry)| stored.insert(index.0, entry));
            }
            Write::Merge { first, last, entry } => {
                let base = stored.extent.first;
                stored.entries.extract_if(first.0..=last.0, |_, (start, _)| base.max(*start) >= first.0).for_each(drop);
                // An entry that remains there has further indexes.
                stored.entries.entry(last.0).or_insert_with(|| (first.0, entry.clone()));
            }
            Write::Checkpoint { checkpoint, .. } => {
                stored.entries = stored.entries.split_off(&stored.extent.first);
                stored.checkpoint = Some(checkpoint.clone());
            }
        }
    }
    Ok(())
}

impl LogStore for MemoryStore {
    fn write(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
        let mut disk = self.disk.lock();
        apply(&mut disk.current, batch)?;
        disk.unsynced.push(batch.to_vec());
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let mut disk = self.disk.lock();
        let Disk { synced, unsynced, .. } = &mut *disk;
        unsynced.drain(..).try_for_each(|batch| apply(synced, &batch))
    }

    fn read(&self, queue: QueueId, first: Index, max_bytes: usize) -> Result<Vec<Bytes>, StoreError> {
        let disk = self.disk.lock();
        let Some(stored) = disk.current.get(&queue) else { return Ok(Vec::new()) };
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (_, entry) in stored.entries(first.0) {
            if bytes >= max_bytes && !entries.is_empty() {
                break;
            }
            bytes += entry.len();
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn recover(&self) -> Result<Vec<StoredQueue>, StoreError> {
        let disk = self.disk.lock();
        Ok(disk
            .current
            .iter()
            .map(|(queue, stored)| StoredQueue {
                queue: *queue,
                epoch: stored.epoch,
                checkpoint: stored.checkpoint.clone(),
                log: (Index(stored.extent.first), Index(stored.extent.next)),
                received: stored.received,
                unsynced: stored.received.is_some() && disk.crashed,
            })
            .collect())
    }

    fn entries(
        &self,
        queue: QueueId,
        from: Index,
        visit: &mut dyn FnMut(Index, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let Some(stored) = self.disk.lock().current.get(&queue).cloned() else { return Ok(()) };
        let mut entries = stored.entries(from.0.max(stored.extent.first));
        entries.try_for_each(|(index, entry)| visit(index, entry.clone()))
    }
}
