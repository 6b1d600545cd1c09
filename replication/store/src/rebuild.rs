//! Replaces the tables after a compaction has failed on a damaged one. RocksDB rejects all writes after such a failure,
//! and cannot drop a single block. The node therefore restarts, and first copies all readable entries to new tables. An
//! unreadable entry of a queue becomes an empty one, which the replica repairs (§5.4). All live rows of the catalog
//! must be readable, so a rebuild removes only damage to its deleted rows.
//!
//! | In the data directory | Meaning |
//! | --- | --- |
//! | `rebuild` | A rebuild is due. It holds the new tables while they are written, in one directory per column family |
//! | `rebuilt` | The new tables are complete and on disk, and the old ones may be gone |
//!
//! If a manifest write fails during a rebuild, RocksDB deletes the ingested tables. The next start then drops the column
//! families and ingests the tables again.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rocksdb::{DB, IteratorMode, Options, SstFileWriter};

use crate::database::{LOG, META, RAFT_LOG, RAFT_STATE, TABLE_BYTES, column};
use crate::error::{StoreError, is_table_damage};
use crate::files::{list, sync_directory};
use crate::keys::{Stored, entry_key, location_key};
use crate::logs::load_extents;
use crate::view::View;

pub(crate) const DUE: &str = "rebuild";
pub(crate) const COMPLETE: &str = "rebuilt";
/// The column families with range deletions. Reads skip the blocks that those cover, so only a compaction finds damage there.
pub(crate) const FAMILIES: [&str; 3] = [LOG, RAFT_LOG, RAFT_STATE];

/// Whether a rebuild was requested or interrupted.
pub(crate) fn is_due(data: &Path) -> bool {
    data.join(DUE).is_dir() || data.join(COMPLETE).is_dir()
}

/// Schedules a rebuild of the tables for the next startup.
pub(crate) fn request(data: &Path) -> Result<(), StoreError> {
    let due = data.join(DUE);
    fs::create_dir_all(&due).map_err(StoreError::file(&due))?;
    sync_directory(data)
}

/// Opens the database with `open`, even if an interrupted rebuild has left it without a table.
///
/// If RocksDB cannot sync the manifest while it ingests the new tables, it deletes its copies of them, although the
/// manifest may refer to them. The originals are still in `rebuilt`, so the column families can be dropped.
pub(crate) fn open_database(
    data: &Path,
    options: &Options,
    open: impl Fn(&Options) -> Result<DB, StoreError>,
) -> Result<DB, StoreError> {
    match open(options) {
        Err(error) if is_table_damage(&error) && data.join(COMPLETE).is_dir() => {
            tracing::warn!(%error, "discarding the tables of an interrupted rebuild");
            // This also ignores errors in the write-ahead log, which was flushed when the rebuild started.
            let mut lenient = options.clone();
            lenient.set_paranoid_checks(false);
            let mut db = open(&lenient)?;
            FAMILIES.into_iter().try_for_each(|family| db.drop_cf(family))?;
            drop(db);
            // A missing table of another column family is reported now.
            open(options)
        }
        opened => opened,
    }
}

/// Rebuilds the tables after a [`request`], or finishes an interrupted rebuild. Nothing else may use the database.
pub(crate) fn run(db: &mut DB, data: &Path, options: impl Fn(&str) -> Options) -> Result<(), StoreError> {
    let due = data.join(DUE);
    let complete = data.join(COMPLETE);
    if !complete.is_dir() {
        // Replayed frames must not depend on the write-ahead log; see `open_database`.
        db.flush_cf(column(db, META)?)?;
        tracing::warn!("a table of the database is damaged; copying the readable entries to new tables");
        clear(&due)?;
        let copied = FAMILIES.into_iter().try_for_each(|family| copy(db, data, family, &options(family)));
        copied.or_else(|error| clear(&due).and(Err(error)))?;
        sync_directory(&due)?;
        fs::rename(&due, &complete).map_err(StoreError::file(&due))?;
        sync_directory(data)?;
    }
    for family in FAMILIES {
        let directory = complete.join(family);
        // The copy is the evidence that the family may be dropped.
        fs::metadata(&directory).map_err(StoreError::file(&directory))?;
        let tables = list(&directory)?;
        db.drop_cf(family)?;
        db.create_cf(family, &options(family))?;
        if !tables.is_empty() {
            db.ingest_external_file_cf(column(db, family)?, tables)?;
        }
    }
    // A partly deleted directory must not be mistaken for a complete one.
    fs::rename(&complete, &due).map_err(StoreError::file(&complete))?;
    sync_directory(data)?;
    fs::remove_dir_all(&due).map_err(StoreError::file(&due))
}

fn clear(directory: &Path) -> Result<(), StoreError> {
    list(directory)?.iter().try_for_each(|family| fs::remove_dir_all(family).map_err(StoreError::file(family)))
}

/// Writes the live rows of a column family to new tables, which are on disk when this returns.
fn copy(db: &DB, data: &Path, family: &'static str, options: &Options) -> Result<(), StoreError> {
    let mut tables = Tables { directory: data.join(DUE).join(family), options, open: None, count: 0 };
    fs::create_dir(&tables.directory).map_err(StoreError::file(&tables.directory))?;
    if family == LOG {
        copy_logs(db, data, &mut tables)?;
    } else {
        for row in db.iterator_cf(column(db, family)?, IteratorMode::Start) {
            let (key, value) = row?;
            tables.put(&key, &value)?;
        }
    }
    tables.finish()?;
    sync_directory(&tables.directory)
}

fn copy_logs(db: &DB, data: &Path, tables: &mut Tables<'_>) -> Result<(), StoreError> {
    let mut extents: Vec<_> = load_extents(db)?.into_iter().collect();
    extents.sort_unstable_by_key(|(queue, _)| *queue);
    let view = View::new(db);
    let mut damaged = BTreeSet::new();
    for (queue, extent) in extents {
        view.walk(queue, extent.first..extent.next, |index, stored| {
            if let Stored::Unreadable(error) = stored {
                damaged.extend(table_name(error.as_ref()).map(str::to_owned));
            }
            match stored {
                Stored::Inline(entry) => tables.put(&entry_key(queue, index.0), entry),
                Stored::At(location) => tables.put(&location_key(queue, index.0), location.encode(&mut [0; _])),
                Stored::Merged(_) => Ok(()),
                Stored::Missing | Stored::Unreadable(_) => tables.put(&entry_key(queue, index.0), &[]),
            }
            .map(|()| true)
        })?;
    }
    damaged.iter().try_for_each(|table| keep(data, table))
}

/// Preserves a table with unrepaired entries, because it may hold their only copy.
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
