//! Keeps other processes out of a data directory whose database is closed, and deletes the store's files.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use crate::error::StoreError;
use crate::{files, rebuild, reserve};

/// RocksDB's lock file.
pub(crate) const LOCK: &str = "db/LOCK";

/// RocksDB's lock on a data directory. It belongs to the process, which can therefore still open the database.
#[derive(Debug)]
pub struct DirectoryLock {
    data: PathBuf,
    file: File,
}

impl DirectoryLock {
    /// Locks the directory `data`, which is created if it is missing. The database must be closed.
    ///
    /// # Errors
    /// [`StoreError::Locked`] if another process uses the directory.
    pub fn acquire(data: &Path) -> Result<Self, StoreError> {
        let path = data.join(LOCK);
        let file =
            fs::create_dir_all(data.join("db")).and_then(|()| File::options().create(true).append(true).open(&path));
        let lock = Self { data: data.to_owned(), file: file.map_err(StoreError::file(&path))? };
        lock.renew().map(|()| lock)
    }

    /// Locks the directory again. Closing the database releases the lock.
    ///
    /// # Errors
    /// See [`Self::acquire`].
    pub fn renew(&self) -> Result<(), StoreError> {
        fcntl_lock(&self.file, FlockOperation::NonBlockingLockExclusive).map_err(|error| match error {
            Errno::AGAIN | Errno::ACCESS => StoreError::Locked { path: self.data.join("db") },
            error => StoreError::file(&self.data.join(LOCK))(error.into()),
        })
    }

    /// The files with messages that an unclean takeover has put aside.
    ///
    /// # Errors
    /// The directory is unreadable.
    pub fn aside(&self) -> Result<Vec<PathBuf>, StoreError> {
        files::list(&self.data.join("aside"))
    }

    /// Durably deletes all data of the store. This is not atomic: after a crash, the caller must repeat it before the
    /// database is opened.
    ///
    /// # Errors
    /// Another process uses the directory, or a file cannot be deleted.
    pub fn erase(&self) -> Result<(), StoreError> {
        self.renew()?;
        let removed = |path: &Path, result: io::Result<()>| match result {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(StoreError::file(path)(error)),
            _ => Ok(()),
        };
        // These directories stay, because they may be mount points or links.
        for directory in ["db", "segments", "aside"].map(|name| self.data.join(name)).iter().filter(|it| it.exists()) {
            for file in files::list(directory)?.iter().filter(|file| !file.is_dir() && !file.ends_with(LOCK)) {
                removed(file, fs::remove_file(file))?;
            }
            files::sync_directory(directory)?;
        }
        for directory in [rebuild::DUE, rebuild::COMPLETE].map(|name| self.data.join(name)) {
            removed(&directory, fs::remove_dir_all(&directory))?;
        }
        for file in ["vouched", reserve::FILE, crate::probe::FILE].map(|name| self.data.join(name)) {
            removed(&file, fs::remove_file(&file))?;
        }
        files::sync_directory(&self.data)
    }
}
