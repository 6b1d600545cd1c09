//! Messages that are *reserved* for another site (§4.9). Only links of that site may receive them, until the site
//! settles or returns them. Reservations are derived from the log, and are part of the queue state.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::codec::{Malformed, Reader, Writer};

/// The reservation of a message. Its number is unique in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Reservation {
    /// The number.
    pub number: u64,
    /// The lowest number that the site has not settled. No lower number will be delivered again.
    pub floor: u64,
}

/// The reserved messages, and the site that each is reserved for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reserved {
    /// By offset: the site and the number.
    of: BTreeMap<u64, (Bytes, u64)>,
    /// By site: its reservation numbers, each with the offset. The prefetch of the site's links bounds their number.
    sites: BTreeMap<Bytes, BTreeMap<u64, u64>>,
}

impl Reserved {
    /// Whether no message is reserved.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.of.is_empty()
    }

    /// The site that a message is reserved for.
    #[must_use]
    pub fn site(&self, offset: u64) -> Option<&Bytes> {
        self.of.get(&offset).map(|(site, _)| site)
    }

    /// The number under which a message is reserved, and its site's floor.
    #[must_use]
    pub fn reservation(&self, offset: u64) -> Option<Reservation> {
        let (site, number) = self.of.get(&offset)?;
        let (floor, _) = self.sites.get(site)?.first_key_value()?;
        Some(Reservation { number: *number, floor: *floor })
    }

    /// Reserved offsets with their sites, ascending by offset.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        self.of.iter().map(|(offset, (site, _))| (*offset, site))
    }

    /// How many messages are reserved for this site.
    #[must_use]
    pub fn count(&self, site: &Bytes) -> u64 {
        self.sites.get(site).map_or(0, |numbers| numbers.len() as u64)
    }

    /// Reserves a message. Returns false if it is reserved already.
    pub(crate) fn insert(&mut self, offset: u64, site: &Bytes, number: u64) -> bool {
        if self.of.contains_key(&offset) {
            return false;
        }
        self.of.insert(offset, (site.clone(), number));
        self.sites.entry(site.clone()).or_default().insert(number, offset);
        true
    }

    /// Ends all reservations in this range.
    pub(crate) fn remove(&mut self, range: std::ops::Range<u64>, mut removed: impl FnMut(u64)) {
        while let Some((&offset, _)) = self.of.range(range.clone()).next() {
            let Some((site, number)) = self.of.remove(&offset) else { return };
            if let Some(numbers) = self.sites.get_mut(&site) {
                numbers.remove(&number);
                if numbers.is_empty() {
                    self.sites.remove(&site);
                }
            }
            removed(offset);
        }
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_varint(self.sites.len() as u64);
        for (site, numbers) in &self.sites {
            put_site(out, site);
            out.put_varint(numbers.len() as u64);
            for (number, offset) in numbers {
                out.put_varint(*number);
                out.put_varint(*offset);
            }
        }
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut reserved = Self::default();
        for _ in 0..from.count(2)? {
            let site = site(from)?;
            for _ in 0..from.count(2)? {
                let number = from.varint()?;
                reserved.insert(from.varint()?, &site, number);
            }
        }
        Ok(reserved)
    }
}

/// Writes a site's name. Policies allow at most 64 bytes.
pub(crate) fn put_site(out: &mut BytesMut, site: &Bytes) {
    let name = &site[..site.len().min(255)];
    out.put_u8(name.len() as u8);
    out.put_slice(name);
}

pub(crate) fn site(from: &mut Reader<'_>) -> Result<Bytes, Malformed> {
    let length = usize::from(from.u8()?);
    from.bytes(length).map(Bytes::copy_from_slice)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_floor_is_the_lowest_number_of_the_site() {
        let a = Bytes::from_static(b"a");
        let b = Bytes::from_static(b"b");
        let mut reserved = Reserved::default();
        assert!(reserved.insert(10, &a, 100) && reserved.insert(5, &a, 101) && reserved.insert(7, &b, 102));
        assert!(!reserved.insert(5, &b, 103));
        assert_eq!(reserved.reservation(5), Some(Reservation { number: 101, floor: 100 }));
        assert_eq!(reserved.reservation(7), Some(Reservation { number: 102, floor: 102 }));
        let mut bytes = BytesMut::new();
        reserved.encode(&mut bytes);
        assert_eq!(Reserved::decode(&mut Reader::new(&bytes)).unwrap(), reserved);
        let mut gone = Vec::new();
        reserved.remove(6..11, |offset| gone.push(offset));
        assert_eq!(gone, [7, 10]);
        assert_eq!(reserved.reservation(5), Some(Reservation { number: 101, floor: 101 }));
        assert_eq!((reserved.count(&a), reserved.count(&b)), (1, 0));
    }
}
