//! Up to where the write-ahead log is known to have been on disk, in a file beside the database
//! (§5.5). Point-in-time recovery silently stops at the first bad block of the log. If that block
//! was the last write, nobody was told of it, and all is well. If it was not, the node has lost
//! something that it vouched for, and must not count as in sync. The file tells the two cases
//! apart.
//!
//! It lags by about [`INTERVAL`], so that it costs only one small fsync in that time. It does not
//! help if the whole directory was restored from a copy. Other nodes notice that, since they are told
//! the number too (§5.5). They are never told more than the file holds: otherwise a node could overlook
//! the loss of its last writes, and a node that knew of them would refuse to join it.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::error::StoreError;

const INTERVAL: Duration = Duration::from_millis(250);

/// The file. It contains the sequence number and its complement, 8 bytes each, big-endian.
pub(crate) struct Vouched {
    path: PathBuf,
    file: File,
    /// The number in the file.
    sequence: u64,
    written: Option<Instant>,
    /// The number up to which everything is known to be on disk.
    latest: u64,
}

impl Vouched {
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let fail = |source| StoreError::File { path: path.to_owned(), source };
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path).map_err(fail)?;
        crate::files::drop_cache(&file).map_err(fail)?;
        let mut bytes = [0; 16];
        let sequence = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => {
                let number = u128::from_be_bytes(bytes);
                let (sequence, complement) = ((number >> 64) as u64, number as u64);
                if sequence != !complement {
                    return Err(StoreError::Identity("the file 'vouched' is damaged"));
                }
                sequence
            }
            // A new directory, or a power loss while the file was being created.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            Err(error) => return Err(fail(error)),
        };
        Ok(Self { path: path.to_owned(), file, sequence, written: None, latest: 0 })
    }

    /// The number in the file. A database that ends before it has lost something.
    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The number in the file, as far as this process has confirmed it. A rolled-back database has less.
    pub(crate) fn confirmed(&self) -> u64 {
        self.sequence.min(self.latest)
    }

    /// Notes that everything up to `sequence` is on disk, but writes the file at most once per
    /// [`INTERVAL`]. `sequence` must be read *before* the synced write that proves it: a concurrent write
    /// without a sync may have got a higher number since.
    pub(crate) fn note(&mut self, sequence: u64) -> Result<(), StoreError> {
        self.latest = self.latest.max(sequence);
        if self.written.is_some_and(|written| written.elapsed() < INTERVAL) {
            return Ok(());
        }
        self.write(self.latest)
    }

    /// Writes the number that [`Self::note`] has held back, once that is due. Otherwise the last writes before a pause
    /// would stay unprotected until the next one.
    pub(crate) fn catch_up(&mut self) -> Result<(), StoreError> {
        self.note(self.latest)
    }

    /// Writes the number to the file immediately, if it is higher.
    pub(crate) fn write(&mut self, sequence: u64) -> Result<(), StoreError> {
        if sequence <= self.sequence {
            return Ok(());
        }
        self.put(sequence)
    }

    /// Sets the number even if it is lower: from then on only this much is vouched for.
    pub(crate) fn begin_anew(&mut self, sequence: u64) -> Result<(), StoreError> {
        self.latest = sequence;
        self.put(sequence)
    }

    fn put(&mut self, sequence: u64) -> Result<(), StoreError> {
        let bytes = ((u128::from(sequence) << 64) | u128::from(!sequence)).to_be_bytes();
        self.file
            .write_all_at(&bytes, 0)
            .and_then(|()| self.file.sync_data())
            .map_err(|source| StoreError::File { path: self.path.clone(), source })?;
        self.sequence = sequence;
        self.written = Some(Instant::now());
        Ok(())
    }
}
