//! Suspends and resumes RocksDB's automatic compactions.
//!
//! The only way to do that is a change of options, which is unsafe after a failed write to the manifest. The failed
//! record may be on disk, so RocksDB keeps the tables that it refers to until it has written a new manifest. But RocksDB
//! mistakes a change of options for that write and deletes the tables, after which the database cannot be opened.
//!
//! A flush or a compaction can fail at any time, so a check before the change is not enough. Instead, file deletions
//! are disabled before the change, and stay disabled until RocksDB accepts writes after it. That proves that no
//! earlier failure is pending: RocksDB rejects writes from a failure until it has written a new manifest.

use rocksdb::{DB, WriteBatch, WriteOptions};

use crate::database::{LOG, background_error, column};
use crate::error::StoreError;

/// The switch for the `log` column family. No other code may change the options of an open database.
#[derive(Default)]
pub(super) struct AutomaticCompactions {
    /// False when the store is opened.
    are_enabled: bool,
    /// Whether file deletions are still disabled after a change of options.
    keeps_files: bool,
}

impl AutomaticCompactions {
    /// Call this periodically, even with the same value, so that file deletions are enabled again.
    pub(super) fn set(&mut self, db: &DB, enabled: bool) -> Result<(), StoreError> {
        if self.are_enabled != enabled {
            if !self.keeps_files {
                db.disable_file_deletions()?;
                self.keeps_files = true;
            }
            let disabled = if enabled { "false" } else { "true" };
            // RocksDB applies the option even if it cannot write its file of options.
            if let Err(error) = db.set_options_cf(column(db, LOG)?, &[("disable_auto_compactions", disabled)]) {
                tracing::debug!(%error, "cannot store RocksDB's options");
            }
            self.are_enabled = enabled;
        }
        if self.keeps_files && accepts_writes(db) {
            db.enable_file_deletions()?;
            self.keeps_files = false;
        }
        Ok(())
    }
}

/// Whether RocksDB accepts writes. Never blocks. Only a write shows whether a background error has stopped RocksDB,
/// because a compaction that ran out of space does not stop it.
fn accepts_writes(db: &DB) -> bool {
    let mut options = WriteOptions::default();
    options.set_no_slowdown(true);
    background_error(db).is_none() || db.write_opt(WriteBatch::default(), &options).is_ok()
}
