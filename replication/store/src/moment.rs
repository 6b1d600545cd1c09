//! The stored queues as they were at one moment, while writes continue. Backups are read from this.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use warren_replication::types::{Index, QueueId};

use crate::database::Database;
use crate::error::StoreError;
use crate::logs::visit_entries;
use crate::segments::SegmentReader;
use crate::view::View;

/// What a database held at one moment. The disk does not get the space of it back while this lives.
pub struct Moment<'a> {
    database: &'a Database,
    view: View<'a>,
    segments: SegmentReader<'a>,
}

/// A queue at that moment, without its entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copied {
    /// Its last checkpoint, if there was one.
    pub checkpoint: Option<Bytes>,
    /// The first index of its log.
    pub first: Index,
}

impl Database {
    /// Keeps the present moment, calls `begun`, and lets no write of a queue end for as long as `hold`.
    ///
    /// What depends on a write, such as a confirm, waits for its end. So if several nodes do this at the
    /// same time, and there is an instant at which all of them hold, they have kept one moment of the
    /// cluster: nothing that one of them has kept was caused by anything that another one lacks.
    pub fn moment(&self, hold: Duration, begun: impl FnOnce()) -> Moment<'_> {
        let segments = self.logs.segments.reader();
        // Every write takes this lock before it ends.
        let held = self.logs.extents.read();
        let view = View::new(&self.logs.db);
        begun();
        std::thread::sleep(hold);
        drop(held);
        self.logs.moments.fetch_add(1, Relaxed);
        Moment { database: self, view, segments }
    }
}

impl Moment<'_> {
    /// A queue; `None` if nothing was stored of it.
    ///
    /// # Errors
    /// If the disk fails, or a record is damaged.
    pub fn queue(&self, queue: QueueId) -> Result<Option<Copied>, StoreError> {
        let (checkpoint, first) = (self.view.checkpoint(queue)?, self.view.first(queue)?);
        if checkpoint.is_none() && first.is_none() {
            return Ok(None);
        }
        Ok(Some(Copied { checkpoint: checkpoint.map(Bytes::from), first: Index(first.unwrap_or(0)) }))
    }

    /// Passes the entries of a queue from `first` on to `visit`, in order and without gaps, until it
    /// returns false. `first` must not be below that of [`Copied`]. Damaged entries are empty, as with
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

impl Drop for Moment<'_> {
    fn drop(&mut self) {
        self.database.logs.moments.fetch_sub(1, Relaxed);
    }
}
