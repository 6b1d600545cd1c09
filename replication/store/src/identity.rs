//! The identity of a data directory: the node's name, the random incarnation chosen when the directory was created, the
//! boot counter, and the cluster's id. All are in the `meta` column family, under keys that start with `n`.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::Path;

use rocksdb::{DB, WriteBatch, WriteOptions};
use warren_types::{Boot, Incarnation, NodeId};

use crate::database::{META, RAFT_LOG, RAFT_STATE, column};
use crate::error::StoreError;

/// The format of a directory without segments, which all releases can open.
const FORMAT: u64 = 1;
/// The format of a directory from its first segment on.
pub(crate) const FORMAT_WITH_SEGMENTS: u64 = 3;
/// The format in which locations have fingerprints, and frames are bound to their offsets.
pub(crate) const FORMAT_4: u64 = 4;
/// The same, with a catalog of version 10.
pub(crate) const FORMAT_5: u64 = 5;
/// The same, with a catalog of version 11.
pub(crate) const FORMAT_6: u64 = 6;

const KEY_FORMAT: &[u8] = b"n/format";
/// The version of the program that created the directory. The first release did not write it.
const KEY_MADE_BY: &[u8] = b"n/made-by";
const KEY_NAME: &[u8] = b"n/name";
const KEY_INCARNATION: &[u8] = b"n/incarnation";
const KEY_BOOT: &[u8] = b"n/boot";
const KEY_CLUSTER: &[u8] = b"n/cluster";
/// The latest unbroken range of boots that shut down cleanly, stored as the first and the last number.
const KEY_CLEAN: &[u8] = b"n/clean";

/// A cluster's id. The node that forms the cluster chooses it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A node's id: FNV-1a (64 bits) of its configured name. This must never change.
#[must_use]
pub fn node_id(name: &str) -> NodeId {
    let mut hash = fnv::FnvHasher::default();
    std::hash::Hasher::write(&mut hash, name.as_bytes());
    NodeId(std::hash::Hasher::finish(&hash))
}

/// The identity that is stored in the directory.
pub(crate) struct Identity {
    pub(crate) name: String,
    pub(crate) incarnation: Incarnation,
    pub(crate) is_of_first_release: bool,
    /// The storage format when the directory was opened.
    pub(crate) format: u64,
}

/// Reads the directory's identity, or creates one if the directory is new. Rejects a directory of another node or an
/// unknown format. `was_used` is true if the files next to the database show that it once had an identity.
pub(crate) fn establish(db: &DB, path: &Path, name: &str, was_used: bool) -> Result<Identity, StoreError> {
    let Some(format) = get_u64(db, KEY_FORMAT)? else {
        if was_used {
            return Err(StoreError::Identity("the database in 'db' is empty, but the node has stored data before"));
        }
        let incarnation = Incarnation(rand::random::<u64>().max(1));
        let meta = column(db, META)?;
        let mut batch = WriteBatch::default();
        batch.put_cf(meta, KEY_FORMAT, FORMAT.to_be_bytes());
        batch.put_cf(meta, KEY_MADE_BY, env!("CARGO_PKG_VERSION"));
        batch.put_cf(meta, KEY_NAME, name.as_bytes());
        batch.put_cf(meta, KEY_INCARNATION, incarnation.0.to_be_bytes());
        db.write_opt(batch, &synced())?;
        return Ok(Identity { name: name.to_owned(), incarnation, is_of_first_release: false, format: FORMAT });
    };
    if ![FORMAT, FORMAT_WITH_SEGMENTS, FORMAT_4, FORMAT_5, FORMAT_6].contains(&format) {
        return Err(StoreError::Format { path: path.to_owned(), found: format, expected: FORMAT_6 });
    }
    let found = db
        .get_cf(column(db, META)?, KEY_NAME)?
        .and_then(|bytes| String::from_utf8(bytes).ok())
        .ok_or(StoreError::Identity("no node name"))?;
    if found != name {
        return Err(StoreError::OtherNode { path: path.to_owned(), found, expected: name.to_owned() });
    }
    let incarnation = get_u64(db, KEY_INCARNATION)?.ok_or(StoreError::Identity("no incarnation"))?;
    let is_of_first_release = db.get_cf(column(db, META)?, KEY_MADE_BY)?.is_none();
    Ok(Identity { name: found, incarnation: Incarnation(incarnation), is_of_first_release, format })
}

/// Makes releases that do not know this format refuse the directory. Returns once that is on disk.
pub(crate) fn set_format(db: &DB, format: u64) -> Result<(), StoreError> {
    put_u64(db, KEY_FORMAT, format)
}

/// Gives the directory the identity of a new disk: a new incarnation, no cluster and no catalog.
pub(crate) fn reset(db: &DB) -> Result<(), StoreError> {
    let meta = column(db, META)?;
    let mut batch = WriteBatch::default();
    batch.put_cf(meta, KEY_INCARNATION, rand::random::<u64>().max(1).to_be_bytes());
    batch.delete_cf(meta, KEY_BOOT);
    batch.delete_cf(meta, KEY_CLEAN);
    batch.delete_cf(meta, KEY_CLUSTER);
    for family in [RAFT_LOG, RAFT_STATE] {
        // Above every key: keys are numbers or ASCII words.
        batch.delete_range_cf(column(db, family)?, &[][..], &[u8::MAX; 16][..]);
    }
    Ok(db.write_opt(batch, &synced())?)
}

/// Moves the directory to another cluster, whose catalog consists of these rows of `raft-state` and an
/// empty log.
pub(crate) fn begin_alone(db: &DB, cluster: ClusterId, state: &[(&'static [u8], Vec<u8>)]) -> Result<(), StoreError> {
    let mut batch = WriteBatch::default();
    batch.put_cf(column(db, META)?, KEY_CLUSTER, cluster.0.to_be_bytes());
    batch.delete_range_cf(column(db, RAFT_LOG)?, &[][..], &[u8::MAX; 16][..]);
    for (key, value) in state {
        batch.put_cf(column(db, RAFT_STATE)?, key, value);
    }
    Ok(db.write_opt(batch, &synced())?)
}

/// Increments the boot counter, and returns the new value once it is on disk.
pub(crate) fn next_boot(db: &DB) -> Result<Boot, StoreError> {
    let boot = Boot(get_u64(db, KEY_BOOT)?.unwrap_or(0) + 1);
    put_u64(db, KEY_BOOT, boot.0)?;
    Ok(boot)
}

/// The boots that are known to have shut down cleanly.
pub(crate) fn clean_boots(db: &DB) -> Result<RangeInclusive<Boot>, StoreError> {
    let Some(bytes) = db.get_cf(column(db, META)?, KEY_CLEAN)? else { return Ok(Boot(1)..=Boot(0)) };
    let bytes = bytes.try_into().map_err(|_| StoreError::Identity("a number of the wrong size"))?;
    let boots = u128::from_be_bytes(bytes);
    Ok(Boot((boots >> 64) as u64)..=Boot(boots as u64))
}

/// Records a clean shutdown of this boot. When this returns, all of its writes are on disk.
pub(crate) fn record_clean_shutdown(db: &DB, boot: Boot) -> Result<(), StoreError> {
    if get_u64(db, KEY_BOOT)? != Some(boot.0) {
        // The identity was reset, and this boot belongs to the old one.
        return Ok(db.flush_wal(true)?);
    }
    let before = clean_boots(db)?;
    let follows = !before.is_empty() && (before.contains(&boot) || before.end().next() == boot);
    let first = if follows { *before.start() } else { boot };
    let boots = (u128::from(first.0) << 64) | u128::from(boot.0);
    Ok(db.put_cf_opt(column(db, META)?, KEY_CLEAN, boots.to_be_bytes(), &synced())?)
}

/// The cluster that the directory belongs to, if it ever joined one.
pub(crate) fn cluster(db: &DB) -> Result<Option<ClusterId>, StoreError> {
    Ok(get_u64(db, KEY_CLUSTER)?.map(ClusterId))
}

/// Binds the directory to a cluster permanently. Fails if it belongs to another cluster.
pub(crate) fn set_cluster(db: &DB, given: ClusterId) -> Result<(), StoreError> {
    match cluster(db)? {
        Some(stored) if stored == given => Ok(()),
        Some(stored) => Err(StoreError::OtherCluster { stored, given }),
        None => put_u64(db, KEY_CLUSTER, given.0),
    }
}

fn get_u64(db: &DB, key: &[u8]) -> Result<Option<u64>, StoreError> {
    let Some(value) = db.get_cf(column(db, META)?, key)? else { return Ok(None) };
    let bytes = value.try_into().map_err(|_| StoreError::Identity("a number of the wrong size"))?;
    Ok(Some(u64::from_be_bytes(bytes)))
}

fn put_u64(db: &DB, key: &[u8], value: u64) -> Result<(), StoreError> {
    Ok(db.put_cf_opt(column(db, META)?, key, value.to_be_bytes(), &synced())?)
}

pub(crate) fn synced() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(true);
    options
}
