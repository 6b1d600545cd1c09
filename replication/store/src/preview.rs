//! Reads a stopped node's database without changing its directory.
//!
//! Opening a database always writes: it replays logs and rewrites the manifest. A preview therefore opens a temporary
//! copy. Tables never change, so the copy links to them. Segments can be reused, so the copy has none.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use tempfile::TempDir;

use crate::database::{self, Database, Options};
use crate::error::StoreError;
use crate::lock::LOCK;
use crate::{files, rebuild, reserve};

/// A temporary copy of a database: its catalog and its queues' metadata, but no entries that are stored in segments.
pub struct Preview {
    /// The copy. Changes to it are discarded.
    pub database: Arc<Database>,
    _directory: TempDir,
    /// Keeps the node from starting and deleting the linked tables.
    _lock: File,
}

impl Preview {
    /// Opens a copy of the database in `data`, which only needs to be readable.
    ///
    /// # Errors
    /// As for [`crate::open`], and if `data` holds no database.
    pub fn open(data: &Path, options: &Options) -> Result<Self, StoreError> {
        let path = data.join(LOCK);
        let lock = File::open(&path).map_err(StoreError::file(&path))?;
        fcntl_lock(&lock, FlockOperation::NonBlockingLockShared).map_err(|error| match error {
            Errno::AGAIN | Errno::ACCESS => StoreError::Locked { path: data.join("db") },
            error => StoreError::file(&path)(error.into()),
        })?;
        let data = &data.canonicalize().map_err(StoreError::file(data))?;
        let directory = tempfile::tempdir().map_err(StoreError::file(&std::env::temp_dir()))?;
        copy_files(data, directory.path())?;
        for name in ["db", rebuild::DUE, rebuild::COMPLETE].into_iter().filter(|name| data.join(name).is_dir()) {
            copy_files(&data.join(name), &directory.path().join(name))?;
        }
        let database = database::open_copy(directory.path(), data, options)?;
        Ok(Self { database, _directory: directory, _lock: lock })
    }
}

fn copy_files(from: &Path, to: &Path) -> Result<(), StoreError> {
    fs::create_dir_all(to).map_err(StoreError::file(to))?;
    // Closing any handle of the lock file would release the lock.
    let is_needed = |file: &Path| file.is_file() && !file.ends_with(reserve::FILE) && !file.ends_with(LOCK);
    for file in files::list(from)?.iter().filter(|file| is_needed(file)) {
        let copy = to.join(file.file_name().unwrap_or_default());
        let is_table = files::has_extension(file, "sst");
        if is_table { std::os::unix::fs::symlink(file, copy) } else { fs::copy(file, copy).map(drop) }
            .map_err(StoreError::file(file))?;
    }
    Ok(())
}
