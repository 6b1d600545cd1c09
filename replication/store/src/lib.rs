//! Storage for the logs of a node's queues.
//!
//! The trait [`LogStore`] has two implementations, which share one test suite: [`Database`] uses RocksDB, with segment
//! files for large entries, and [`MemoryStore`] serves tests and simulations. The crate also stores the node's
//! identity, and provides the [`GroupCommit`] thread, which combines the writes of all shards into one fsync.
//!
//! The store does not interpret epochs or commit indexes. It keeps bytes under (queue, index), and guarantees:
//!
//! - Writes survive a power loss once [`LogStore::commit`] has returned `Ok`.
//! - A power loss drops at most a suffix of the unsynced writes.
//! - A batch is stored atomically.
//! - A read returns the entry that was last written under its key, or bytes that fail the entry's checksum.

mod aside;
mod batch;
mod database;
mod error;
mod extent;
mod files;
mod group_commit;
mod identity;
mod keys;
mod lock;
mod logs;
mod manifest;
mod memory;
mod merged;
mod page_cache;
mod preview;
mod probe;
mod rebuild;
mod reserve;
mod segments;
mod snapshot;
mod sweeper;
mod view;
mod vouched;
mod watchdog;
mod writing;

pub use aside::read_aside;
pub use database::{Database, Options, open};
pub use error::{StoreError, is_shortage, is_table_damage};
pub use group_commit::{COMMIT_BOUNDS, CommitStats, Done, GroupCommit, Submission};
pub use identity::{ClusterId, node_id};
pub use lock::DirectoryLock;
pub use memory::MemoryStore;
pub use preview::Preview;
pub use probe::DiskProbe;
pub use reserve::{DiskSpace, make_room};
pub use snapshot::{QueueSnapshot, StoreSnapshot};

use bytes::Bytes;
use warren_replication::step::Write;
use warren_types::{Boot, Epoch, Index, QueueId};

/// Entries of at least this many bytes are [staged](LogStore::stage).
pub const STAGED_BYTES: usize = 8 << 20;

/// A queue as found in the store, without its entries, which [`LogStore::entries`] streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredQueue {
    /// Its id.
    pub queue: QueueId,
    /// Its durable epoch; 0 if none was stored.
    pub epoch: Epoch,
    /// Its last checkpoint, if one was stored.
    pub checkpoint: Option<Bytes>,
    /// The first index in the log, and the one after the last; equal if the log is empty.
    pub log: (Index, Index),
    /// The process that acknowledged entries on receipt (§5.7), unless that marker was cleared.
    pub received: Option<Boot>,
    /// Whether that process may have crashed with unsynced writes.
    pub unsynced: bool,
}

/// Logs, epochs and checkpoints of a node's queues.
///
/// `commit`, `write` and `sync` are called from the [`GroupCommit`] threads; `read`, `recover` and
/// `entries` may be called from any thread at the same time.
pub trait LogStore: Send + Sync + 'static {
    /// Applies the writes in order and atomically, and returns once they are on disk. `None` deletes all data of a
    /// queue.
    ///
    /// # Errors
    /// The disk has failed, or a write would leave a gap in its log. The caller must terminate the process: the
    /// contents of the disk are unknown, and a failed fsync must never be retried (§1, durable index).
    fn commit(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
        self.write(batch)?;
        self.sync()
    }

    /// Applies the writes in order and atomically, and returns once they are readable. They survive a process crash,
    /// but a power loss may drop any suffix of the writes since the last sync.
    ///
    /// # Errors
    /// See [`LogStore::commit`].
    fn write(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError>;

    /// Returns once all earlier writes are on disk.
    ///
    /// # Errors
    /// See [`LogStore::commit`].
    fn sync(&self) -> Result<(), StoreError>;

    /// Writes an entry of at least [`STAGED_BYTES`] in advance, so that a later commit of the same buffer is fast. It
    /// may run concurrently with commits.
    ///
    /// # Errors
    /// See [`LogStore::commit`].
    fn stage(&self, _entry: &Bytes) -> Result<(), StoreError> {
        Ok(())
    }

    /// Lets the store use storage format 3, because the node can no longer be rolled back to an earlier release.
    fn allow_format_3(&self) {}

    /// Like [`LogStore::allow_format_3`], for storage format 4.
    fn allow_format_4(&self) {}

    /// Hints that entries written in the next few seconds will probably be read.
    fn expect_reads(&self) {}

    /// Reads consecutive entries from `first` on: about `max_bytes`, but at least one entry. Returns fewer or none if
    /// they are released, truncated or not written yet. A [merged](Write::Merge) entry is returned once for all of its
    /// indexes.
    ///
    /// An entry that is missing, unreadable, misplaced or stale is returned empty, and [`Write::Rewrite`] repairs it.
    /// The caller verifies each entry's own checksum (`warren_replication::record::check`), which covers other damage.
    ///
    /// # Errors
    /// If the machine is [short of a resource](is_shortage).
    fn read(&self, queue: QueueId, first: Index, max_bytes: usize) -> Result<Vec<Bytes>, StoreError>;

    /// All queues that have stored data, in id order.
    ///
    /// # Errors
    /// The disk has failed, or a record cannot be decoded ([`StoreError::Damaged`]).
    fn recover(&self) -> Result<Vec<StoredQueue>, StoreError>;

    /// Passes a queue's entries to `visit`, in order and without gaps. Entries before `from` are skipped, unless the
    /// store knows of damage. Damaged entries are empty, as with [`LogStore::read`]. A merged entry has its last index.
    ///
    /// # Errors
    /// A resource shortage, or the first error of `visit`.
    fn entries(
        &self,
        queue: QueueId,
        from: Index,
        visit: &mut dyn FnMut(Index, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError>;
}

/// The entries in these writes.
fn entries_of(writes: &[(QueueId, Option<Write>)]) -> impl Iterator<Item = &Bytes> {
    writes.iter().flat_map(|(_, write)| {
        let (appended, rewritten): (&[Bytes], &[(Index, Bytes)]) = match write {
            Some(Write::Append { entries, .. }) => (entries, &[]),
            Some(Write::Rewrite { entries, .. }) => (&[], entries),
            _ => (&[], &[]),
        };
        appended.iter().chain(rewritten.iter().map(|(_, entry)| entry))
    })
}

/// The bytes of the entries and checkpoints in these writes.
fn weight(writes: &[(QueueId, Option<Write>)]) -> usize {
    let checkpoints = writes.iter().filter_map(|(_, write)| match write {
        Some(Write::Install { checkpoint, .. } | Write::Checkpoint { checkpoint, .. }) => Some(checkpoint),
        _ => None,
    });
    entries_of(writes).chain(checkpoints).map(Bytes::len).sum()
}
