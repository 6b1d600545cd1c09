//! Persists a time that the cluster has reached (§6.12) in `raft-state`, so that a clock that is behind it can be recognized
//! after a restart.

use openraft::{AnyError, StorageIOError};
use warren_store::Database;

use super::StorageError;
use super::log::{STATE, decode, encode, family};

const KEY: &[u8] = b"time";

/// Stores the time, in milliseconds since 1970, without an fsync.
pub(crate) fn store(database: &Database, time: u64) -> Result<(), StorageError> {
    let db = database.rocksdb();
    let value = encode(&time)?;
    db.put_cf(family(db, STATE)?, KEY, value).map_err(|error| StorageIOError::write(AnyError::new(&error)).into())
}

/// The stored time; 0 if there is none.
pub(crate) fn load(database: &Database) -> Result<u64, StorageError> {
    let db = database.rocksdb();
    let value = db.get_cf(family(db, STATE)?, KEY).map_err(|error| StorageIOError::read(AnyError::new(&error)))?;
    value.map_or(Ok(0), |value| decode(&value))
}
