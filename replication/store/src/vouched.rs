//! Records the last synced sequence number of the write-ahead log in the file `vouched`, next to the database (§5.5).
//!
//! Point-in-time recovery silently stops at the first bad block of the log. If that block was the last write, the write
//! was never acknowledged, and nothing is lost. Otherwise the node has lost acknowledged data, and must not count as in
//! sync. The file distinguishes the two cases.
//!
//! The file lags by about [`INTERVAL`], so that it costs only one small fsync per interval. It cannot detect that the
//! whole directory was restored from a copy. Other nodes detect that, because they receive the number too (§5.5). They
//! never receive a higher number than the file holds: otherwise a node could overlook the loss of its last writes, and
//! a peer that knew of those writes would refuse to join it.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::error::StoreError;

const INTERVAL: Duration = Duration::from_millis(250);
/// On a slow disk, the interval is this multiple of a write's duration, so that few commits wait for a second sync.
const SLOW_INTERVAL: u32 = 4;

/// The file. It contains the sequence number and its complement, 8 bytes each, big-endian.
pub(crate) struct SyncedSequence {
    path: PathBuf,
    file: File,
    /// The number in the file.
    sequence: u64,
    /// When the next write is due.
    due: Option<Instant>,
    /// The latest sequence number that is known to be synced.
    latest: u64,
    confirmed: Arc<AtomicU64>,
}

impl SyncedSequence {
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let fail = |source| StoreError::File { path: path.to_owned(), source };
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path).map_err(fail)?;
        crate::page_cache::drop_stale(path, 0).map_err(fail)?;
        let mut bytes = [0; 16];
        let sequence = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => {
                let number = u128::from_be_bytes(bytes);
                let sequence = (number >> 64) as u64;
                let complement = number as u64;
                if sequence != !complement {
                    return Err(StoreError::Identity("the file 'vouched' is damaged"));
                }
                sequence
            }
            // A new directory, or a power loss while the file was being created.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            Err(error) => return Err(fail(error)),
        };
        Ok(Self { path: path.to_owned(), file, sequence, due: None, latest: 0, confirmed: Arc::default() })
    }

    /// The number in the file. A database that ends before it has lost acknowledged writes.
    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The number in the file, capped at what this process has synced. The cap applies to a rolled-back database. It can be
    /// read while a write waits for the disk.
    pub(crate) fn confirmed(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.confirmed)
    }

    fn publish(&self) {
        self.confirmed.store(self.sequence.min(self.latest), Relaxed);
    }

    /// Records that all writes up to `sequence` are on disk, but updates the file at most once per [`INTERVAL`].
    ///
    /// `sequence` must be read *before* the synced write that proves it, because a concurrent unsynced write may have
    /// received a higher number since.
    pub(crate) fn record(&mut self, sequence: u64) -> Result<(), StoreError> {
        self.latest = self.latest.max(sequence);
        self.publish();
        if self.due.is_some_and(|due| Instant::now() < due) {
            return Ok(());
        }
        self.write(self.latest)
    }

    /// Writes the number that [`Self::record`] has deferred, once it is due. Otherwise the last writes before a pause
    /// would stay unprotected until the next write.
    pub(crate) fn catch_up(&mut self) -> Result<(), StoreError> {
        self.record(self.latest)
    }

    /// Writes the number to the file immediately, if it is higher.
    pub(crate) fn write(&mut self, sequence: u64) -> Result<(), StoreError> {
        if sequence <= self.sequence {
            return Ok(());
        }
        self.put(sequence)
    }

    /// Sets the number even if it is lower than the current one.
    pub(crate) fn reset(&mut self, sequence: u64) -> Result<(), StoreError> {
        self.latest = sequence;
        self.put(sequence)
    }

    fn put(&mut self, sequence: u64) -> Result<(), StoreError> {
        let began = Instant::now();
        let bytes = ((u128::from(sequence) << 64) | u128::from(!sequence)).to_be_bytes();
        self.file
            .write_all_at(&bytes, 0)
            .and_then(|()| self.file.sync_data())
            .map_err(|source| StoreError::File { path: self.path.clone(), source })?;
        self.sequence = sequence;
        self.due = Some(Instant::now() + INTERVAL.max(began.elapsed() * SLOW_INTERVAL));
        self.publish();
        Ok(())
    }
}
