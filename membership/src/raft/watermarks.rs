//! Persists the other nodes' watermarks (§5.5) in `raft-state`, so that they survive a shutdown of
//! all nodes, and this disk's starts since its last registration.

use openraft::{AnyError, StorageIOError};
use warren_store::Database;

use super::StorageError;
use super::log::{STATE, decode, encode, family, synced};
use crate::watermarks::{Start, Watermarks};

const KEY: &[u8] = b"vouches";
const STARTS: &[u8] = b"starts";
/// The most starts that are kept. The earliest ones are the evidence, so later ones replace each other.
const MAX_STARTS: usize = 8;

/// Stores the watermarks without an fsync.
pub(crate) fn store(database: &Database, watermarks: &Watermarks) -> Result<(), StorageError> {
    let db = database.rocksdb();
    let value = encode(watermarks)?;
    db.put_cf(family(db, STATE)?, KEY, value).map_err(|error| StorageIOError::write(AnyError::new(&error)).into())
}

/// The watermarks from when this node last ran.
pub(crate) fn load(database: &Database) -> Result<Watermarks, StorageError> {
    let db = database.rocksdb();
    let value = db.get_cf(family(db, STATE)?, KEY).map_err(|error| StorageIOError::read(AnyError::new(&error)))?;
    value.map_or_else(|| Ok(Watermarks::default()), |value| decode(&value))
}

/// Adds a start durably, and returns all starts since the last registration.
pub(crate) fn add_start(database: &Database, start: Start) -> Result<Vec<Start>, StorageError> {
    let db = database.rocksdb();
    let column = family(database.rocksdb(), STATE)?;
    let stored = db.get_cf(column, STARTS).map_err(|error| StorageIOError::read(AnyError::new(&error)))?;
    let mut starts: Vec<Start> = stored.map(|value| decode(&value)).transpose()?.unwrap_or_default();
    starts.truncate(MAX_STARTS - 1);
    starts.push(start);
    db.put_cf_opt(column, STARTS, encode(&starts)?, &synced())
        .map_err(|error| StorageIOError::write(AnyError::new(&error)))?;
    Ok(starts)
}

/// Forgets the starts, without an fsync.
pub(crate) fn clear_starts(database: &Database) -> Result<(), StorageError> {
    let db = database.rocksdb();
    db.delete_cf(family(db, STATE)?, STARTS).map_err(|error| StorageIOError::write(AnyError::new(&error)).into())
}
