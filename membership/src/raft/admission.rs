//! The index of the Raft entry that admitted this disk to its cluster, in `raft-state` (§5.5).
//!
//! A node's ID follows from its name, so earlier entries may list it as a voter on behalf of a former disk. While its
//! log ends among those entries, it must neither vote nor campaign: two such nodes would elect a leader that lacks
//! committed entries.

use openraft::{AnyError, StorageIOError};
use warren_store::{ClusterId, Database};

use super::StorageError;
use super::log::{STATE, decode, encode, family};

const KEY: &[u8] = b"admitted";

/// Stores the index. It reaches the disk with the cluster's ID, which must be stored next.
pub(crate) fn store(database: &Database, cluster: ClusterId, index: u64) -> Result<(), StorageError> {
    let db = database.rocksdb();
    let value = encode(&(cluster.0, index))?;
    db.put_cf(family(db, STATE)?, KEY, value).map_err(|error| StorageIOError::write(AnyError::new(&error)).into())
}

/// The index in this cluster's log. It is 0 for a disk that formed or recovered the cluster, or that an earlier release
/// admitted.
pub(crate) fn load(database: &Database, cluster: ClusterId) -> Result<u64, StorageError> {
    let db = database.rocksdb();
    let value = db.get_cf(family(db, STATE)?, KEY).map_err(|error| StorageIOError::read(AnyError::new(&error)))?;
    let stored: Option<(u64, u64)> = value.map(|value| decode(&value)).transpose()?;
    Ok(stored.filter(|(of, _)| *of == cluster.0).map_or(0, |(_, index)| index))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_admission_applies_only_to_its_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let database = warren_store::open(directory.path(), &warren_store::Options::new("node")).unwrap();
        assert_eq!(load(&database, ClusterId(1)).unwrap(), 0);
        store(&database, ClusterId(1), 70).unwrap();
        assert_eq!([1, 2].map(|cluster| load(&database, ClusterId(cluster)).unwrap()), [70, 0]);
    }
}
