//! Detects a truncated manifest. RocksDB treats a truncation as a torn write: it opens with fewer tables, deletes the
//! others, and replays a newer write-ahead log on top, so that no sequence number reveals the loss.
//!
//! The file `db/manifest-checksum` therefore records the part of the manifest that is known to be on disk: a line with
//! the manifest's name, a length, the CRC-32C of that many bytes, and the CRC-32C of these three fields.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crc_fast::{CrcAlgorithm, Digest};

use crate::error::StoreError;

const RECORD: &str = "manifest-checksum";

/// A manifest, and the checksum of the bytes that were read from it.
struct Reading {
    name: String,
    file: File,
    length: u64,
    digest: Digest,
}

impl Reading {
    fn of_current(database: &Path) -> io::Result<Self> {
        let name = fs::read_to_string(database.join("CURRENT"))?.trim_end().to_owned();
        let file = File::open(database.join(&name))?;
        Ok(Self { name, file, length: 0, digest: Digest::new(CrcAlgorithm::Crc32Iscsi) })
    }

    fn read_to(&mut self, length: u64) -> io::Result<()> {
        self.length += io::copy(&mut (&self.file).take(length - self.length), &mut self.digest)?;
        Ok(())
    }

    fn fields(&self) -> String {
        format!("{} {} {:08x}", self.name, self.length, self.digest.finalize())
    }
}

fn line(fields: &str) -> String {
    format!("{fields} {:08x}\n", crc_fast::crc32_iscsi(fields.as_bytes()))
}

/// Fails if the current manifest lacks bytes that were recorded. RocksDB reports a manifest that cannot be opened.
pub(crate) fn verify(database: &Path) -> Result<(), StoreError> {
    let record = fs::read_to_string(database.join(RECORD)).unwrap_or_default();
    // The record is not synced, so a power loss may tear it.
    let Some((fields, _)) = record.rsplit_once(' ').filter(|(fields, _)| line(fields) == record) else { return Ok(()) };
    let Ok(mut manifest) = Reading::of_current(database) else { return Ok(()) };
    let length =
        fields.strip_prefix(&format!("{} ", manifest.name)).and_then(|rest| rest.split(' ').next()?.parse().ok());
    let Some(length) = length else { return Ok(()) };
    let path = database.join(&manifest.name);
    manifest.read_to(length).map_err(StoreError::file(&path))?;
    if manifest.fields() == fields {
        return Ok(());
    }
    Err(StoreError::file(&path)(io::Error::new(ErrorKind::InvalidData, "the file is truncated or corrupt")))
}

/// Keeps the record up to date while the database is open.
pub(crate) struct Recorder {
    database: PathBuf,
    /// The file stays open, so that a failure of RocksDB's own fsync is reported here too.
    manifest: Option<Reading>,
    /// Set after a failed fsync, when the page cache no longer reflects the disk.
    has_failed: bool,
}

impl Recorder {
    pub(crate) const fn new(database: PathBuf) -> Self {
        Self { database, manifest: None, has_failed: false }
    }

    /// Records the bytes that RocksDB has appended. A failure is harmless: it leaves an older record, or none.
    pub(crate) fn update(&mut self) {
        if !self.has_failed
            && let Err(error) = self.try_update()
        {
            tracing::debug!(%error, "cannot record the checksum of RocksDB's manifest");
        }
    }

    fn try_update(&mut self) -> io::Result<()> {
        let mut manifest = self.manifest.take().map_or_else(|| Reading::of_current(&self.database), Ok)?;
        let metadata = manifest.file.metadata()?;
        if metadata.len() > manifest.length {
            manifest.read_to(metadata.len())?;
            manifest.file.sync_data().inspect_err(|_| self.has_failed = true)?;
            fs::write(self.database.join(RECORD), line(&manifest.fields()))?;
        }
        // RocksDB deletes a manifest when it has started the next one.
        self.manifest = (metadata.nlink() > 0).then_some(manifest);
        Ok(())
    }
}
