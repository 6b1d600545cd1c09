//! Storage for the logs of a node's queues: the trait [`LogStore`] with two implementations, the
//! [`Database`] (RocksDB, and segments for large entries) and the [`MemoryStore`] for tests and simulations (one test suite runs
//! against both). Also the node's identity on its disk, and the [`GroupCommit`] thread, which
//! combines the writes of all shards into one fsync.
//!
//! The store knows nothing of epochs or commits. It keeps bytes under (queue, index) and promises
//! four things:
//!
//! * what [`LogStore::commit`] has returned `Ok` for survives a power loss;
//! * of what was written but not synced, a power loss can only take a suffix;
//! * a batch is stored as a whole or not at all;
//! * a read returns the entry that was last written under its key, or bytes that fail the entry's checksum.

mod aside;
mod database;
mod error;
mod extent;
mod files;
mod group_commit;
mod identity;
mod keys;
mod logs;
mod manifest;
mod memory;
mod moment;
mod rebuild;
mod reserve;
mod segments;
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
pub use memory::MemoryStore;
pub use moment::{Copied, Moment};
pub use reserve::{DiskSpace, make_room};

use bytes::Bytes;
use warren_replication::step::Write;
use warren_replication::types::{Boot, Epoch, Index, QueueId};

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
    /// The process that vouched for what it had received (§5.7), unless that was withdrawn.
    pub received: Option<Boot>,
    /// Whether that process may have ended before all of it was on disk.
    pub unsynced: bool,
}

/// Logs, epochs and checkpoints of a node's queues.
///
/// `commit`, `write` and `sync` are called from the [`GroupCommit`] threads; `read`, `recover` and
/// `entries` may be called from any thread at the same time.
pub trait LogStore: Send + Sync + 'static {
    /// Carries out the writes in order and atomically. Returns once they are on disk. `None` deletes
    /// everything that is stored of a queue.
    ///
    /// # Errors
    /// If the disk fails, or a write does not continue its log. The caller must end the process: what is on
    /// disk is unknown then, and a failed fsync must never be tried again (§1, durable index).
    fn commit(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
        self.write(batch)?;
        self.sync()
    }

    /// Carries out the writes in order and atomically. Returns once they can be read. They survive the end
    /// of the process, but a power loss may take any suffix of what was written since the last sync.
    ///
    /// # Errors
    /// As `commit`.
    fn write(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError>;

    /// Returns once everything written so far is on disk.
    ///
    /// # Errors
    /// As `commit`.
    fn sync(&self) -> Result<(), StoreError>;

    /// Prepares the write of an entry of at least [`STAGED_BYTES`], so that a later commit of the same buffer is
    /// short. It may run beside commits.
    ///
    /// # Errors
    /// As `commit`.
    fn stage(&self, _entry: &Bytes) -> Result<(), StoreError> {
        Ok(())
    }

    /// Lets the store use storage format 3, because the node can no longer be rolled back to an earlier release.
    fn allow_format_3(&self) {}

    /// The same for storage format 4.
    fn allow_format_4(&self) {}

    /// Announces that entries which are written in the next seconds will probably be read.
    fn expect_reads(&self) {}

    /// Entries from `first` on, without gaps: about `max_bytes`, but at least one. Returns fewer or none if
    /// they are not there (released, truncated, or not yet written).
    ///
    /// An entry that is missing, unreadable, misplaced or stale is returned empty, and [`Write::Rewrite`] repairs it.
    /// The caller verifies each entry's own checksum (`warren_replication::record::check`), which covers other damage.
    ///
    /// # Errors
    /// If the machine is [short of a resource](is_shortage).
    fn read(&self, queue: QueueId, first: Index, max_bytes: usize) -> Result<Vec<Bytes>, StoreError>;

    /// All queues of which anything is stored, in id order.
    ///
    /// # Errors
    /// If the disk fails; [`StoreError::Damaged`] if a record cannot be understood.
    fn recover(&self) -> Result<Vec<StoredQueue>, StoreError>;

    /// Passes a queue's entries to `visit`, in order and without gaps. It skips those before `from`, unless the
    /// store knows of damage. Damaged entries are empty, as with [`LogStore::read`].
    /// If `visit` returns an error, this ends with it.
    ///
    /// # Errors
    /// A shortage, or the error of `visit`.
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
