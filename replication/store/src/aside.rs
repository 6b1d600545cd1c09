//! Saves entries that the leader lacks (§5.2) to files for the operator before they are dropped, because they may
//! contain the only copy of confirmed messages.
//!
//! A file is a sequence of encoded entries, each preceded by its length (u32, little-endian). The file is synced before
//! the log drops its entries.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use warren_replication::record;
use warren_types::{Index, QueueId};

use crate::error::StoreError;

/// A file that is being written.
pub(crate) struct Aside {
    directory: PathBuf,
    name: String,
    out: BufWriter<File>,
    entries: u64,
    messages: u64,
}

impl Aside {
    pub(crate) fn begin(directory: &Path, queue: QueueId, from: Index) -> Result<Self, StoreError> {
        fs::create_dir_all(directory).map_err(StoreError::file(directory))?;
        let path = directory.join("unfinished");
        let file = File::create(&path).map_err(StoreError::file(&path))?;
        let name = format!("queue-{queue}-from-{from}");
        Ok(Self { directory: directory.to_path_buf(), name, out: BufWriter::new(file), entries: 0, messages: 0 })
    }

    pub(crate) fn add(&mut self, entry: &[u8]) -> Result<(), StoreError> {
        let length = u32::try_from(entry.len()).unwrap_or(u32::MAX).to_le_bytes();
        if self.entries == 0
            && let Ok(position) = record::position(&Bytes::copy_from_slice(entry))
        {
            self.name = format!("{}-epoch-{}", self.name, position.epoch);
        }
        let offsets = record::offsets(&Bytes::copy_from_slice(entry)).unwrap_or_default();
        self.messages += offsets.end - offsets.start;
        self.entries += 1;
        let written = self.out.write_all(&length).and_then(|()| self.out.write_all(entry));
        written.map_err(StoreError::file(&self.directory))
    }

    /// Completes the file, or deletes it if it has no entries.
    pub(crate) fn finish(self) -> Result<(), StoreError> {
        let unfinished = self.directory.join("unfinished");
        if self.entries == 0 {
            return fs::remove_file(&unfinished).map_err(StoreError::file(&unfinished));
        }
        let path = self.directory.join(format!("{}.log", self.name));
        let file = self.out.into_inner().map_err(|error| StoreError::file(&unfinished)(error.into_error()))?;
        file.sync_all().map_err(StoreError::file(&unfinished))?;
        fs::rename(&unfinished, &path).map_err(StoreError::file(&path))?;
        File::open(&self.directory)
            .and_then(|directory| directory.sync_all())
            .map_err(StoreError::file(&self.directory))?;
        tracing::error!(
            file = %path.display(),
            entries = self.entries,
            messages = self.messages,
            "set aside the part of a queue's log that its leader lacks (`warren salvage FILE` lists its messages)"
        );
        Ok(())
    }
}

/// Reads a file of entries that were set aside, up to the first incomplete entry.
///
/// # Errors
/// The file cannot be read.
pub fn read_aside(path: &Path) -> Result<Vec<Bytes>, StoreError> {
    let mut rest = Bytes::from(fs::read(path).map_err(StoreError::file(path))?);
    let mut entries = Vec::new();
    while let Some(length) = rest.first_chunk::<4>() {
        let length = u32::from_le_bytes(*length) as usize;
        let body = rest.split_off(4);
        if body.len() < length {
            break;
        }
        entries.push(body.slice(..length));
        rest = body.slice(length..);
    }
    Ok(entries)
}
