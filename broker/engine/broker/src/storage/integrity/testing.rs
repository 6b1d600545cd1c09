//! A stand-in for the shards in the tests of readers.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_replication::record::{self, Entry, Layout, Record};
use warren_replication::replica::StoredLog;
use warren_replication::step::Write;
use warren_store::LogStore;
use warren_types::{Epoch, Index, Offset, Position, QueueId};

use super::{LogReader, Repairs};

/// An entry without messages.
pub(crate) fn entry(epoch: u64, index: u64) -> Bytes {
    let position = Position { epoch: Epoch(epoch), index: Index(index) };
    Entry::encode(Layout::Table, position, Offset(0), 1, &[Record::Watermark(Offset(0))], &[])
}

/// One replica, which expects the log that the store had when it was created.
pub(crate) struct FakeRepairs {
    store: Arc<dyn LogStore>,
    queue: QueueId,
    log: StoredLog,
    originals: BTreeMap<Index, Bytes>,
    reported: Mutex<Vec<Index>>,
    may_repair: Mutex<bool>,
}

impl FakeRepairs {
    pub(crate) fn of(store: Arc<dyn LogStore>, queue: QueueId) -> Self {
        let mut log = StoredLog::default();
        let mut originals = BTreeMap::new();
        let mut visit = |index, entry: Bytes| {
            let position = record::position(&entry).unwrap();
            if log.history.last().is_none_or(|first| first.epoch < position.epoch) {
                log.history.push(position);
            }
            log.durable = index;
            log.commit = index;
            originals.insert(index, entry);
            Ok(())
        };
        store.entries(queue, Index(0), &mut visit).unwrap();
        Self { store, queue, log, originals, reported: Mutex::default(), may_repair: Mutex::default() }
    }

    pub(crate) fn reader(&self) -> LogReader<'_> {
        LogReader::new(&*self.store, self, self.queue, self.log.clone())
    }

    pub(crate) fn replace(&self, index: Index, entry: Bytes) {
        let write = Write::Rewrite { entries: vec![(index, entry)], over: None };
        self.store.commit(&[(self.queue, Some(write))]).unwrap();
    }

    pub(crate) fn flip(&self, index: Index) {
        let mut entry = self.originals[&index].to_vec();
        *entry.last_mut().unwrap() ^= 1;
        self.replace(index, entry.into());
    }

    /// From now on, a report restores the entry.
    pub(crate) fn allow_repairs(&self) {
        *self.may_repair.lock() = true;
    }

    /// The reports since the last call. Index 0 is the checkpoint.
    pub(crate) fn reported(&self) -> Vec<Index> {
        std::mem::take(&mut self.reported.lock())
    }
}

impl Repairs for FakeRepairs {
    fn stored_log(&self, queue: QueueId) -> Option<StoredLog> {
        (queue == self.queue).then(|| self.log.clone())
    }

    fn entry_damaged(&self, _: QueueId, position: Position) {
        self.reported.lock().push(position.index);
        if *self.may_repair.lock() {
            self.replace(position.index, self.originals[&position.index].clone());
        }
    }

    fn checkpoint_damaged(&self, _: QueueId) {
        self.reported.lock().push(Index(0));
    }

    fn name(&self, queue: QueueId) -> String {
        queue.to_string()
    }
}
