//! The deduplication keys of accepted messages. Until a key expires, other messages with that key are duplicates. Keys
//! are derived from log records, so they survive a failover, and they outlive their messages.

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};
use warren_ranges::PackedSet;
use warren_types::MAX_CLOCK_SKEW;

use crate::codec::{Malformed, Reader, Writer};

/// A hash of the value that identifies a message.
pub type Key = u128;

/// A key split into two halves, which avoids alignment padding.
pub type PackedKey = (u64, u64);

/// The maximum number of expired keys that one record removes, in addition to the number that it adds.
const MAX_TRIMMED: usize = 16_384;

/// Splits a key.
#[must_use]
pub const fn pack(key: Key) -> PackedKey {
    ((key >> 64) as u64, key as u64)
}

const fn unpack((high, low): PackedKey) -> Key {
    (high as u128) << 64 | low as u128
}

/// Whether a key with this expiry was stamped by a clock that ran ahead, and must not reject messages. `log_time` is the
/// highest timestamp in the log, and all values are in milliseconds.
#[must_use]
pub const fn is_postdated(until: u64, window: u64, now: u64, log_time: u64) -> bool {
    let latest = now.saturating_add(MAX_CLOCK_SKEW);
    log_time > latest && until > latest.saturating_add(window)
}

/// Keys with their expiry times. Each takes about 55 bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Keys {
    until: PackedSet<(PackedKey, u64)>,
    by_expiry: PackedSet<(u64, PackedKey)>,
}

impl Keys {
    fn get(&self, key: Key) -> Option<u64> {
        self.until.first_from((pack(key), 0)).filter(|(found, _)| *found == pack(key)).map(|(_, until)| until)
    }

    /// Whether the key is known and has not expired at this time.
    #[must_use]
    pub fn holds(&self, key: Key, time: u64) -> bool {
        time < self.until(key)
    }

    /// Whether the key is known, expired or not.
    pub(crate) fn contains(&self, key: Key) -> bool {
        self.get(key).is_some()
    }

    /// The key's expiry time, in milliseconds since 1970; 0 if the key is unknown.
    #[must_use]
    pub fn until(&self, key: Key) -> u64 {
        self.get(key).unwrap_or(0)
    }

    /// When the first key expires, in milliseconds since 1970.
    #[must_use]
    pub fn first_expiry(&self) -> Option<u64> {
        self.by_expiry.first().map(|(until, _)| until)
    }

    /// All keys with their expiry times, by ascending key.
    pub fn iter(&self) -> impl Iterator<Item = (Key, u64)> {
        self.until.iter().map(|(key, until)| (unpack(key), until))
    }

    /// All keys with their expiry times, from the one that expires last.
    pub fn latest_first(&self) -> impl Iterator<Item = (Key, u64)> {
        self.by_expiry.iter().rev().map(|(until, key)| (unpack(key), until))
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.until.len()
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.until.is_empty()
    }

    pub(crate) fn insert(&mut self, key: Key, until: u64) {
        if let Some(before) = self.get(key) {
            self.remove(key, before);
        }
        self.until.insert((pack(key), until));
        self.by_expiry.insert((until, pack(key)));
    }

    /// Removes a key, unless its expiry time has changed from `until`.
    pub(crate) fn remove(&mut self, key: Key, until: u64) {
        if self.by_expiry.remove((until, pack(key))) {
            self.until.remove((pack(key), until));
        }
    }

    /// Applies a record at this time: adds its keys and removes expired ones. If more than `max` remain, those that
    /// expire first are evicted.
    pub(crate) fn apply(&mut self, keys: &[(Key, u64)], time: u64, max: usize) {
        keys.iter().for_each(|(key, until)| self.insert(*key, *until));
        let keep = self.len().saturating_sub(keys.len() + MAX_TRIMMED);
        while let Some((until, key)) = self.by_expiry.first()
            && (until <= time && self.len() > keep || self.len() > max)
        {
            self.remove(unpack(key), until);
        }
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_varint(self.by_expiry.len() as u64);
        for (until, key) in self.by_expiry.iter() {
            out.put_varint(until);
            out.put_u128_le(unpack(key));
        }
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut keys = Self::default();
        for _ in 0..from.count(17)? {
            let until = from.varint()?;
            keys.insert(from.u128()?, until);
        }
        Ok(keys)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn keys_expire_and_the_oldest_are_evicted() {
        let mut keys = Keys::default();
        for (key, until) in [(1, 10), (2, 20), (3, 30), (1, 25)] {
            keys.insert(key, until);
        }
        assert!(keys.holds(1, 24) && !keys.holds(1, 25) && !keys.holds(4, 0));
        let mut bytes = BytesMut::new();
        keys.encode(&mut bytes);
        assert_eq!(Keys::decode(&mut Reader::new(&bytes)).unwrap(), keys);
        keys.remove(1, 10);
        assert!(keys.holds(1, 24), "the key was inserted again");
        keys.apply(&[], 20, 9);
        assert_eq!((keys.len(), keys.holds(2, 0)), (2, false));
        keys.apply(&[], 20, 1);
        assert!(keys.holds(3, 0) && !keys.holds(1, 0));
    }
}
