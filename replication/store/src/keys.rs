//! The keys of the queues' data in RocksDB.
//!
//! In `log`, the key of an entry is (queue id, index), both big-endian. If the entry is in a segment, the key has one
//! more byte and the value is its location. In `meta`, a queue has up to four records under (`q`, queue id, kind): its
//! epoch, its checkpoint, the first index of its log, and the process that acknowledged entries on receipt.
//! `merged.rs` has the keys of merged entries.

use warren_types::{Index, QueueId};

use crate::error::StoreError;
use crate::merged::MergedRow;
use crate::segments::Location;

pub(crate) const EPOCH: u8 = b'e';
pub(crate) const CHECKPOINT: u8 = b'c';
pub(crate) const FIRST: u8 = b'f';
pub(crate) const RECEIVED: u8 = b'r';

/// The value of an entry's key.
#[derive(Clone, Copy)]
pub(crate) enum Stored<'a> {
    Inline(&'a [u8]),
    At(Location),
    /// The index is the last one of a merged entry.
    Merged(MergedRow<'a>),
    /// The log has a hole here, or the value cannot be decoded.
    Missing,
    /// RocksDB cannot read the block that may hold the key.
    Unreadable(&'a rocksdb::Error),
}

pub(crate) fn entry_key(queue: QueueId, index: u64) -> [u8; 16] {
    ((u128::from(queue.0) << 64) | u128::from(index)).to_be_bytes()
}

/// Sorts between the entry keys of this index and the next.
pub(crate) fn location_key(queue: QueueId, index: u64) -> [u8; 17] {
    let mut key = [b's'; 17];
    key[..16].copy_from_slice(&entry_key(queue, index));
    key
}

pub(crate) fn meta_key(queue: QueueId, kind: u8) -> [u8; 10] {
    let mut key = [b'q'; 10];
    key[1..9].copy_from_slice(&queue.0.to_be_bytes());
    key[9] = kind;
    key
}

/// Decodes a key of `log` and its value.
pub(crate) fn decode_entry<'a>(key: &[u8], value: &'a [u8]) -> Option<(Index, Stored<'a>)> {
    let (key, suffix) = key.split_first_chunk()?;
    let index = Index(u128::from_be_bytes(*key) as u64);
    if suffix.is_empty() {
        return Some((index, Stored::Inline(value)));
    }
    Some((index, Location::decode(value).map_or(Stored::Missing, Stored::At)))
}

pub(crate) fn number(queue: QueueId, value: &[u8]) -> Result<u64, StoreError> {
    let bytes = value.try_into().map_err(|_| damaged(queue, Index(0), "a number of the wrong size"))?;
    Ok(u64::from_be_bytes(bytes))
}

pub(crate) fn damaged(queue: QueueId, index: Index, reason: &str) -> StoreError {
    StoreError::Damaged { queue, index, reason: reason.to_owned() }
}
