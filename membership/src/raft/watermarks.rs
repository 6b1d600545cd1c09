//! Persists the other nodes' watermarks (§5.5) in `raft-state`, so that they survive a shutdown of
//! all nodes.

use openraft::{AnyError, StorageIOError};
use warren_store::Database;

use super::StorageError;
use super::log::{STATE, decode, encode, family};
use crate::watermarks::Watermarks;

const KEY: &[u8] = b"vouches";

/// Stores the watermarks without an fsync.
pub(crate) fn store(database: &Database, watermarks: &Watermarks) -> Result<(), StorageError> {
    let (db, value) = (database.rocksdb(), encode(watermarks)?);
    db.put_cf(family(db, STATE)?, KEY, value).map_err(|error| StorageIOError::write(AnyError::new(&error)).into())
}

/// The watermarks from when this node last ran.
pub(crate) fn load(database: &Database) -> Result<Watermarks, StorageError> {
    let db = database.rocksdb();
    let value = db.get_cf(family(db, STATE)?, KEY).map_err(|error| StorageIOError::read(AnyError::new(&error)))?;
    value.map_or_else(|| Ok(Watermarks::default()), |value| decode(&value))
}
