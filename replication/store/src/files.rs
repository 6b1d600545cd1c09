//! Operations on the files of a data directory, and the checks that precede opening its database.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustix::fs::Access;

use crate::error::StoreError;
use crate::page_cache;

/// The files in a directory, in the order of their names. A missing directory has none.
pub(crate) fn list(directory: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut files = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        files => files.and_then(|files| files.map(|file| Ok(file?.path())).collect()),
    }
    .map_err(StoreError::file(directory))?;
    files.sort_unstable();
    Ok(files)
}

pub(crate) fn sync_directory(directory: &Path) -> Result<(), StoreError> {
    File::open(directory.join(".")).and_then(|file| file.sync_all()).map_err(StoreError::file(directory))
}

pub(crate) fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|found| found == extension)
}

/// Rejects a directory that RocksDB would damage further, and evicts the files that RocksDB recovers from the page
/// cache.
pub(crate) fn prepare_recovery(data: &Path) -> Result<(), StoreError> {
    let database = list(&data.join("db"))?;
    let segments = list(&data.join("segments"))?;
    let is_manifest =
        |file: &Path| file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"MANIFEST"));
    let mut has_data = false;
    for file in database.iter().chain(&segments) {
        let holds_data = ["sst", "log", "seg"].iter().any(|extension| has_extension(file, extension));
        has_data |= holds_data;
        let checked = if has_extension(file, "log") || is_manifest(file) {
            page_cache::drop_stale(file, 0)
        } else if holds_data {
            // Wrong permissions would otherwise look like damage to every entry in the file.
            rustix::fs::access(file, Access::READ_OK).map_err(Into::into)
        } else {
            Ok(())
        };
        match checked {
            // Another process that has the database open may delete files. RocksDB's lock reports that process later.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                return Err(StoreError::Locked { path: data.join("db") });
            }
            checked => checked.map_err(StoreError::file(file))?,
        }
    }
    // Without this file, RocksDB creates an empty database, and all tables and segments would be deleted as unused.
    let current = data.join("db/CURRENT");
    if has_data { File::open(&current).map(drop).map_err(StoreError::file(&current)) } else { Ok(()) }
}
