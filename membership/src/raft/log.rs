//! The Raft log and vote in the node's RocksDB. Column family `raft-log` holds the entries by index (big endian).
//! `raft-state` holds the vote, the last purged log ID, and the last log ID known to be committed. Appends, votes and
//! truncations are durable before they complete; the committed log ID is written asynchronously.

use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, ErrorSubject, ErrorVerb, LogState, OptionalSend, RaftLogId, RaftLogReader, StorageIOError};
use parking_lot::Mutex;
use rocksdb::{ColumnFamily, DB, Direction, IteratorMode, WriteBatch, WriteOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use warren_store::Database;
use warren_types::NodeId;

use super::{Entry, LogId, StorageError, TypeConfig, Vote};

const LOG: &str = "raft-log";
pub(crate) const STATE: &str = "raft-state";
const VOTE: &[u8] = b"vote";
const PURGED: &[u8] = b"purged";
const COMMITTED: &[u8] = b"committed";

/// The approximate size limit of one read for a follower.
const READ_BYTES: usize = 1 << 20;

/// The log; clones share the database.
#[derive(Clone)]
pub(crate) struct Log {
    database: Arc<Database>,
    /// The last entry that the snapshot on disk covers. `None` if there are no snapshots.
    covered: Option<watch::Receiver<Option<LogId>>>,
    committed: Arc<Committed>,
}

/// The last log ID known to be committed. A node that starts without a majority applies the log up to it, and so knows
/// its users, nodes and queues.
#[derive(Default)]
struct Committed {
    last: Mutex<Option<LogId>>,
    writing: AtomicBool,
}

impl Log {
    pub(crate) fn new(database: Arc<Database>) -> Self {
        Self { database, covered: None, committed: Arc::default() }
    }

    /// Makes purges wait until a durable snapshot covers the purged entries. Raft purges the log as soon as it decides
    /// to install a snapshot from the leader. If the process crashed before that snapshot was durable, it could not
    /// restart.
    pub(crate) fn with_purge_limit(self, covered: watch::Receiver<Option<LogId>>) -> Self {
        Self { covered: Some(covered), ..self }
    }

    /// Whether Raft has never written anything here.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub(crate) fn is_pristine(&self) -> Result<bool, StorageError> {
        Ok(self.get::<Vote>(VOTE)?.is_none() && self.last_log_id()?.is_none())
    }

    /// Forces a node that was the leader when it stopped to win a new election. Returns whether it was the leader.
    ///
    /// Raft would let it resume its term, but its disk may have been restored from before its last entries (§5.5). It
    /// would then write different entries under the same log IDs, undetected.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) async fn end_term_of(&mut self, node: NodeId) -> Result<bool, StorageError> {
        let led = self.read_vote().await?.filter(|vote| vote.committed && vote.leader_id.node_id == node.0);
        if let Some(vote) = led {
            self.save_vote(&Vote { committed: false, ..vote }).await?;
        }
        Ok(led.is_some())
    }

    /// The last log ID that this disk shows as committed.
    pub(crate) fn stored_committed(&self) -> Result<Option<LogId>, StorageError> {
        self.get(COMMITTED)
    }

    /// Writes the committed log ID, and repeats until the stored value is the latest.
    fn write_committed(&self) {
        let mut stored = None;
        loop {
            let last = *self.committed.last.lock();
            if last == stored {
                self.committed.writing.store(false, Ordering::Release);
                // Another log id may have been set before `writing` was cleared.
                if *self.committed.last.lock() == stored || self.committed.writing.swap(true, Ordering::AcqRel) {
                    return;
                }
                continue;
            }
            let written = last.as_ref().map(|last| {
                let value = encode(last)?;
                self.db().put_cf(family(self.db(), STATE)?, COMMITTED, value).map_err(|error| write_error(&error))
            });
            if let Some(Err(error)) = written {
                tracing::warn!(%error, "cannot store the catalog's commit index");
            }
            stored = last;
        }
    }

    fn db(&self) -> &DB {
        self.database.rocksdb()
    }

    fn get<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, StorageError> {
        let family = family(self.db(), STATE)?;
        let value = self.db().get_pinned_cf(family, key).map_err(|error| read_error(&error))?;
        value.map(|bytes| decode(&bytes)).transpose()
    }

    /// The ID of the last entry, even if it is purged.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub(crate) fn last_log_id(&self) -> Result<Option<LogId>, StorageError> {
        Ok(self.last()?.or(self.get(PURGED)?))
    }

    fn last(&self) -> Result<Option<LogId>, StorageError> {
        let mut entries = self.db().iterator_cf(family(self.db(), LOG)?, IteratorMode::End);
        match entries.next() {
            Some(Ok((_, value))) => Ok(Some(*decode::<Entry>(&value)?.get_log_id())),
            Some(Err(error)) => Err(read_error(&error)),
            None => Ok(None),
        }
    }

    /// The entries from `first` up to, but not including, `end`. Returns at least one if there is any, and
    /// no more than about `bytes`.
    pub(crate) fn entries(&self, first: u64, end: u64, bytes: usize) -> Result<Vec<Entry>, StorageError> {
        let mut found = Vec::new();
        let mut size = 0;
        let start = first.to_be_bytes();
        let mode = IteratorMode::From(&start, Direction::Forward);
        for row in self.db().iterator_cf(family(self.db(), LOG)?, mode) {
            let (key, value) = row.map_err(|error| read_error(&error))?;
            if index_of(&key)? >= end || size >= bytes {
                break;
            }
            size += value.len();
            found.push(decode(&value)?);
        }
        Ok(found)
    }

    /// Runs a write on a blocking thread and waits until it is on disk.
    async fn write(
        &self,
        fill: impl FnOnce(&DB, &mut WriteBatch) -> Result<(), StorageError> + Send + 'static,
    ) -> Result<(), StorageError> {
        let database = self.database.clone();
        let written = tokio::task::spawn_blocking(move || {
            let db = database.rocksdb();
            let mut batch = WriteBatch::default();
            fill(db, &mut batch)?;
            db.write_opt(batch, &synced()).map_err(|error| write_error(&error))
        });
        written.await.map_err(|error| StorageIOError::write_logs(AnyError::new(&error)))?
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, StorageError> {
        let first = match range.start_bound() {
            Bound::Included(&first) => first,
            Bound::Excluded(&before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&last) => last + 1,
            Bound::Excluded(&end) => end,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(first, end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
        self.entries(start, end, READ_BYTES)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        Ok(LogState { last_purged_log_id: self.get(PURGED)?, last_log_id: self.last_log_id()? })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let value = encode(vote)?;
        self.write(move |db, batch| {
            batch.put_cf(family(db, STATE)?, VOTE, value);
            Ok(())
        })
        .await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        self.get(VOTE)
    }

    /// Commits do not wait for this write. If it is lost, the node only applies fewer entries at startup.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        *self.committed.last.lock() = committed;
        if !self.committed.writing.swap(true, Ordering::AcqRel) {
            let log = self.clone();
            tokio::task::spawn_blocking(move || log.write_committed());
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        let known = *self.committed.last.lock();
        let known = if known.is_some() { known } else { self.get(COMMITTED)? };
        // The log id may have been written after its log was dropped (§5.5).
        Ok(known.min(self.last()?))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        warren_tasks::injection::point("raft-core");
        let mut rows = Vec::new();
        for entry in entries {
            rows.push((entry.get_log_id().index.to_be_bytes(), encode(&entry)?));
        }
        self.write(move |db, batch| {
            let family = family(db, LOG)?;
            for (key, value) in rows {
                batch.put_cf(family, key, value);
            }
            Ok(())
        })
        .await?;
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.write(move |db, batch| {
            batch.delete_range_cf(family(db, LOG)?, log_id.index.to_be_bytes(), u64::MAX.to_be_bytes());
            Ok(())
        })
        .await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        if let Some(covered) = &mut self.covered {
            let saved = covered.wait_for(|covered| *covered >= Some(log_id)).await;
            saved.map_err(|error| StorageIOError::write_logs(AnyError::new(&error)))?;
        }
        let (key, value) = purged(&log_id)?;
        self.write(move |db, batch| {
            batch.put_cf(family(db, STATE)?, key, value);
            batch.delete_range_cf(family(db, LOG)?, 0u64.to_be_bytes(), (log_id.index + 1).to_be_bytes());
            Ok(())
        })
        .await
    }
}

/// A row of `raft-state`.
pub(crate) type Row = (&'static [u8], Vec<u8>);

/// The row that stores the last purged log ID.
pub(crate) fn purged(last: &LogId) -> Result<Row, StorageError> {
    Ok((PURGED, encode(last)?))
}

/// Write options for all data that Raft requires to be durable.
pub(crate) fn synced() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(true);
    options
}

/// A column family that the store opens.
pub(crate) fn family<'a>(db: &'a DB, name: &str) -> Result<&'a ColumnFamily, StorageError> {
    db.cf_handle(name)
        .ok_or_else(|| StorageIOError::read(AnyError::error(format!("the store has no column family `{name}`"))).into())
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, StorageError> {
    postcard::to_stdvec(value).map_err(|error| write_error(&error))
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StorageError> {
    postcard::from_bytes(bytes).map_err(|error| read_error(&error))
}

fn index_of(key: &[u8]) -> Result<u64, StorageError> {
    let bytes = key.try_into().map_err(|error| read_error::<std::array::TryFromSliceError>(&error))?;
    Ok(u64::from_be_bytes(bytes))
}

fn read_error<E: std::error::Error + 'static>(error: &E) -> StorageError {
    StorageIOError::new(ErrorSubject::Logs, ErrorVerb::Read, AnyError::new(error)).into()
}

fn write_error<E: std::error::Error + 'static>(error: &E) -> StorageError {
    StorageIOError::new(ErrorSubject::Logs, ErrorVerb::Write, AnyError::new(error)).into()
}
