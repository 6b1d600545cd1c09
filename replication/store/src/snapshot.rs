//! A point-in-time snapshot of the stored queues, from which backups are read while writes continue.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use warren_types::{Index, QueueId};

use crate::database::Database;
use crate::error::StoreError;
use crate::logs::visit_entries;
use crate::segments::SegmentReader;
use crate::view::View;

/// A snapshot of a database. The disk space of its data is not reclaimed until it is dropped.
pub struct StoreSnapshot<'a> {
    database: &'a Database,
    view: View<'a>,
    segments: SegmentReader<'a>,
}

/// A queue in a snapshot, without its entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSnapshot {
    /// Its last checkpoint, if there was one.
    pub checkpoint: Option<Bytes>,
    /// The first index of its log.
    pub first: Index,
}

impl Database {
    /// Takes a snapshot, calls `started`, and blocks the completion of all queue writes for the duration `hold`.
    ///
    /// Effects of a write, such as a confirm, wait for its completion. If several nodes take a snapshot and their holds
    /// overlap at some instant, the snapshots therefore form a consistent cut of the cluster: no snapshot contains an
    /// effect whose cause is missing from another.
    pub fn snapshot(&self, hold: Duration, started: impl FnOnce()) -> StoreSnapshot<'_> {
        let segments = self.logs.segments.reader();
        // Every write takes this lock before it completes.
        let guard = self.logs.extents.read();
        let view = View::new(&self.logs.db);
        started();
        std::thread::sleep(hold);
        drop(guard);
        self.logs.snapshots.fetch_add(1, Relaxed);
        StoreSnapshot { database: self, view, segments }
    }
}

impl StoreSnapshot<'_> {
    /// Looks up a queue. Returns `None` if it had no stored data.
    ///
    /// # Errors
    /// If the disk fails, or a record is damaged.
    pub fn queue(&self, queue: QueueId) -> Result<Option<QueueSnapshot>, StoreError> {
        let checkpoint = self.view.checkpoint(queue)?;
        let first = self.view.first(queue)?;
        if checkpoint.is_none() && first.is_none() {
            return Ok(None);
        }
        Ok(Some(QueueSnapshot { checkpoint: checkpoint.map(Bytes::from), first: Index(first.unwrap_or(0)) }))
    }

    /// Passes the entries of a queue from `first` on to `visit`, in order and without gaps, until it
    /// returns false. `first` must not be below that of [`QueueSnapshot`]. Damaged entries are empty, as with
    /// [`crate::LogStore::read`].
    ///
    /// # Errors
    /// If the machine is short of a resource.
    pub fn entries(
        &self,
        queue: QueueId,
        first: Index,
        mut visit: impl FnMut(Index, Bytes) -> bool,
    ) -> Result<(), StoreError> {
        let end = self.view.end(queue, first.0)?;
        let visit = |index, entry| Ok(visit(index, entry));
        visit_entries(&self.view, &mut self.segments.fork(), queue, first.0..end, visit)
    }
}

impl Drop for StoreSnapshot<'_> {
    fn drop(&mut self) {
        self.database.logs.snapshots.fetch_sub(1, Relaxed);
    }
}
