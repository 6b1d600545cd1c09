//! Defers the writes of a queue while one of its very large entries is staged, so that other queues do not wait.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use warren_replication::step::Write;
use warren_types::QueueId;

use crate::{STAGED_BYTES, entries_of};

type QueueWrite = (QueueId, Option<Write>);

/// The deferred writes of each queue in order, each with a flag for whether it waits for staging. The first write of a
/// queue always does.
#[derive(Default)]
pub(super) struct DeferredWrites(BTreeMap<QueueId, VecDeque<(QueueWrite, bool)>>);

impl DeferredWrites {
    pub(super) fn queues(&self) -> Vec<QueueId> {
        self.0.keys().copied().collect()
    }

    /// Moves the writes that must be deferred out of `writes`, and calls `stage` for each write with very large
    /// entries.
    pub(super) fn take_from(&mut self, writes: &mut Vec<QueueWrite>, mut stage: impl FnMut(QueueId, Vec<Bytes>)) {
        let is_large = |entry: &&Bytes| entry.len() >= STAGED_BYTES;
        if self.0.is_empty() && !entries_of(writes).any(|entry| is_large(&entry)) {
            return;
        }
        for write in std::mem::take(writes) {
            let large: Vec<Bytes> = entries_of(std::slice::from_ref(&write)).filter(is_large).cloned().collect();
            let queue = write.0;
            let waits = !large.is_empty();
            if waits {
                stage(queue, large);
            }
            if waits || self.0.contains_key(&queue) {
                self.0.entry(queue).or_default().push_back((write, waits));
            } else {
                writes.push(write);
            }
        }
    }

    /// Returns a queue's first write, whose staging has finished, and the following writes up to the next one that
    /// waits for staging.
    pub(super) fn release(&mut self, queue: QueueId) -> Vec<QueueWrite> {
        let mut deferred = self.0.remove(&queue).unwrap_or_default();
        let count = deferred.iter().skip(1).take_while(|(_, waits)| !waits).count() + 1;
        let released = deferred.drain(..count.min(deferred.len())).map(|(write, _)| write).collect();
        if !deferred.is_empty() {
            self.0.insert(queue, deferred);
        }
        released
    }

    /// Returns all writes, staged or not.
    pub(super) fn release_all(&mut self) -> impl Iterator<Item = QueueWrite> {
        std::mem::take(&mut self.0).into_values().flatten().map(|(write, _)| write)
    }
}
