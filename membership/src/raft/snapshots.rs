//! The catalog's last snapshot on this node's disk, in column family `raft-state`.
//!
//! Snapshots are built in the background, and a snapshot from the leader may be installed meanwhile. The newer one is
//! kept, whichever finishes last. The log that it covers is purged, so replacing it with an older snapshot would leave
//! a gap, and the node could not restart.

use std::sync::Arc;

use openraft::{AnyError, StorageIOError};
use parking_lot::Mutex;
use rocksdb::WriteBatch;
use tokio::sync::watch;
use warren_catalog::{State, snapshot};
use warren_store::Database;

use super::history::History;
use super::log::{Row, STATE, decode, encode, family, synced};
use super::{LogId, SnapshotMeta, StorageError};

const META: &[u8] = b"snapshot/meta";
const DATA: &[u8] = b"snapshot/data";

/// The last snapshot on disk.
pub(crate) struct Snapshots {
    database: Arc<Database>,
    /// The last entry that it covers. The channel closes with the state machine.
    covered: watch::Sender<Option<LogId>>,
    /// Held while a snapshot is compared with the last one and replaces it.
    saving: Mutex<()>,
}

impl Snapshots {
    /// # Errors
    /// If the last snapshot cannot be read.
    pub(crate) fn open(database: Arc<Database>) -> Result<Self, StorageError> {
        let snapshots = Self { database, covered: watch::channel(None).0, saving: Mutex::default() };
        let last = snapshots.last()?.and_then(|(meta, _)| meta.last_log_id);
        snapshots.covered.send_replace(last);
        Ok(snapshots)
    }

    /// The last entry that the snapshot on disk covers.
    pub(crate) fn covered(&self) -> watch::Receiver<Option<LogId>> {
        self.covered.subscribe()
    }

    /// The last snapshot. Both rows are read from one RocksDB snapshot, because a save may run concurrently.
    pub(crate) fn last(&self) -> Result<Option<(SnapshotMeta, Vec<u8>)>, StorageError> {
        let db = self.database.rocksdb();
        let column = family(db, STATE)?;
        let view = db.snapshot();
        let read =
            |key| view.get_cf(column, key).map_err(|error| StorageIOError::read_snapshot(None, AnyError::new(&error)));
        match (read(META)?, read(DATA)?) {
            (Some(meta), Some(data)) => Ok(Some((decode(&meta)?, data))),
            _ => Ok(None),
        }
    }

    /// Replaces the stored snapshot, unless that is newer. The write is durable when this returns, because Raft may
    /// then purge the log that it covers.
    pub(crate) async fn save(self: &Arc<Self>, meta: SnapshotMeta, data: Vec<u8>) -> Result<(), StorageError> {
        let snapshots = Arc::clone(self);
        let saved = tokio::task::spawn_blocking(move || snapshots.replace(&meta, data));
        saved.await.map_err(|error| StorageIOError::write_snapshot(None, AnyError::new(&error)))?
    }

    fn replace(&self, meta: &SnapshotMeta, data: Vec<u8>) -> Result<(), StorageError> {
        let _guard = self.saving.lock();
        if meta.last_log_id < *self.covered.borrow() {
            return Ok(());
        }
        let db = self.database.rocksdb();
        let column = family(db, STATE)?;
        let mut batch = WriteBatch::default();
        for (key, value) in rows(meta, data)? {
            batch.put_cf(column, key, value);
        }
        db.write_opt(batch, &synced())
            .map_err(|error| StorageIOError::write_snapshot(Some(meta.signature()), AnyError::new(&error)))?;
        self.covered.send_replace(meta.last_log_id);
        Ok(())
    }
}

/// The rows that a snapshot is stored in.
pub(crate) fn rows(meta: &SnapshotMeta, data: Vec<u8>) -> Result<[Row; 2], StorageError> {
    Ok([(META, encode(meta)?), (DATA, data)])
}

/// Encodes the state, followed by its history.
pub(crate) fn pack(state: &State, history: &History) -> Result<Vec<u8>, StorageError> {
    let mut data =
        snapshot::encode(state).map_err(|error| StorageIOError::write_snapshot(None, AnyError::new(&error)))?;
    data.extend(encode(history)?);
    Ok(data)
}

/// Decodes a snapshot. Those of releases up to 0.4.0 have no history.
pub(crate) fn unpack(meta: &SnapshotMeta, data: &[u8]) -> Result<(State, History), StorageError> {
    let (state, rest) =
        snapshot::decode_prefix(data).map_err(|error| StorageIOError::read_snapshot(None, AnyError::new(&error)))?;
    Ok((state, if rest.is_empty() { History::after(meta.last_log_id) } else { decode(rest)? }))
}
