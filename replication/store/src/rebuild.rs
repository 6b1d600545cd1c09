//! Replaces the tables of the `log` column family after a compaction has failed on a damaged one. RocksDB accepts no
//! write after that, and has no way to drop a block. So the node restarts, and copies all readable entries to new
//! tables before it does anything else. An unreadable entry becomes an empty one, which the replica repairs (§5.4).
//!
//! | In the data directory | Meaning |
//! | --- | --- |
//! | `rebuild` | A rebuild is due. The directory holds the new tables while they are written |
//! | `rebuilt` | The new tables are complete and on disk, and the old ones may be gone |

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rocksdb::{DB, Options, SstFileWriter};

use crate::database::{LOG, META, TABLE_BYTES, column};
use crate::error::{StoreError, is_table_damage};
use crate::files::{list, sync_directory};
use crate::keys::{Stored, entry_key, location_key};
use crate::logs::load_extents;
use crate::view::View;

const DUE: &str = "rebuild";
const COMPLETE: &str = "rebuilt";

/// Has the next start rebuild the tables.
pub(crate) fn request(data: &Path) -> Result<(), StoreError> {
    let due = data.join(DUE);
    fs::create_dir_all(&due).map_err(StoreError::file(&due))?;
    sync_directory(data)
}

/// Opens the database with `open`, even if an interrupted rebuild has left it without a table.
///
/// If RocksDB cannot sync the manifest while it ingests the new tables, it deletes its copies of them, although the
/// manifest may refer to them. The originals are still in `rebuilt`, so the column family can be dropped.
pub(crate) fn open_database(
    data: &Path,
    options: &Options,
    open: impl Fn(&Options) -> Result<DB, StoreError>,
) -> Result<DB, StoreError> {
    match open(options) {
        Err(error) if is_table_damage(&error) && data.join(COMPLETE).is_dir() => {
            tracing::warn!(%error, "discarding the tables of an interrupted rebuild");
            // This also ignores errors in the write-ahead log, which the start that began the rebuild has flushed.
            let mut lenient = options.clone();
            lenient.set_paranoid_checks(false);
            open(&lenient)?.drop_cf(LOG)?;
            // A missing table of another column family is reported now.
            open(options)
        }
        opened => opened,
    }
}

/// Rebuilds the tables if that was requested, or finishes an interrupted rebuild. Nothing else may use the database.
pub(crate) fn run_if_due(db: &mut DB, data: &Path, options: &Options) -> Result<(), StoreError> {
    let (due, complete) = (data.join(DUE), data.join(COMPLETE));
    if due.is_dir() && !complete.is_dir() {
        // Replayed frames must not depend on the write-ahead log; see `open_database`.
        db.flush_cf(column(db, META)?)?;
        tracing::warn!("a table of the database is damaged; copying the readable entries to new tables");
        clear(&due)?;
        copy(db, data, options).or_else(|error| clear(&due).and(Err(error)))?;
        sync_directory(&due)?;
        fs::rename(&due, &complete).map_err(StoreError::file(&due))?;
        sync_directory(data)?;
    }
    if complete.is_dir() {
        db.drop_cf(LOG)?;
        db.create_cf(LOG, options)?;
        let tables = list(&complete)?;
        if !tables.is_empty() {
            db.ingest_external_file_cf(column(db, LOG)?, tables)?;
        }
        // A partly deleted directory must not pass for a complete one.
        fs::rename(&complete, &due).map_err(StoreError::file(&complete))?;
        sync_directory(data)?;
        fs::remove_dir_all(&due).map_err(StoreError::file(&due))?;
    }
    Ok(())
}

fn clear(directory: &Path) -> Result<(), StoreError> {
    list(directory)?.iter().try_for_each(|file| fs::remove_file(file).map_err(StoreError::file(file)))
}

fn copy(db: &DB, data: &Path, options: &Options) -> Result<(), StoreError> {
    let mut extents: Vec<_> = load_extents(db)?.into_iter().collect();
    extents.sort_unstable_by_key(|(queue, _)| *queue);
    let mut tables = Tables { directory: data.join(DUE), options, open: None, count: 0 };
    let (view, mut damaged) = (View::new(db), BTreeSet::new());
    for (queue, extent) in extents {
        view.walk(queue, extent.first..extent.next, |index, stored| {
            if let Stored::Unreadable(error) = stored {
                damaged.extend(table_name(error.as_ref()).map(str::to_owned));
            }
            match stored {
                Stored::Inline(entry) => tables.put(&entry_key(queue, index.0), entry),
                Stored::At(location) => tables.put(&location_key(queue, index.0), location.encode(&mut [0; _])),
                Stored::Missing | Stored::Unreadable(_) => tables.put(&entry_key(queue, index.0), &[]),
            }
            .map(|()| true)
        })?;
    }
    tables.finish()?;
    damaged.iter().try_for_each(|table| keep(data, table))
}

/// Keeps a table with entries that were not repaired, because no other replica may have them.
fn keep(data: &Path, table: &str) -> Result<(), StoreError> {
    let aside = data.join("aside");
    let kept = aside.join(table);
    match fs::create_dir_all(&aside).and_then(|()| fs::hard_link(data.join("db").join(table), &kept)) {
        Ok(()) => tracing::error!(file = %kept.display(), "set aside a table with unreadable entries"),
        Err(error) if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) => {}
        Err(error) => return Err(StoreError::file(&kept)(error)),
    }
    sync_directory(&aside)
}

/// The name of the table file in one of RocksDB's error messages.
fn table_name(message: &str) -> Option<&str> {
    let path = &message[..message.find(".sst")? + ".sst".len()];
    path.rsplit('/').next()
}

/// Writes ascending keys to a series of table files.
struct Tables<'a> {
    directory: PathBuf,
    options: &'a Options,
    open: Option<SstFileWriter<'a>>,
    count: u32,
}

impl Tables<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let table = match &mut self.open {
            Some(table) => table,
            none => {
                self.count += 1;
                let table = none.insert(SstFileWriter::create(self.options));
                table.open(self.directory.join(format!("{:06}.sst", self.count)))?;
                table
            }
        };
        table.put(key, value)?;
        if table.file_size() >= TABLE_BYTES { self.finish() } else { Ok(()) }
    }

    /// Completes and syncs the current file.
    fn finish(&mut self) -> Result<(), StoreError> {
        Ok(self.open.take().map_or(Ok(()), |mut table| table.finish())?)
    }
}
