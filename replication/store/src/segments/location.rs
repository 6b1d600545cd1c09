//! The position of an entry in a segment, and the fingerprint that verifies the bytes found there.

use warren_types::{Index, QueueId};

use super::SegmentId;

/// A fingerprint covers this many bytes of an entry. They include its epoch, its index and its own checksum, which the
/// reader verifies for the rest.
pub(super) const HEAD: usize = 64;
/// The size of an encoded location without a fingerprint, in bytes.
pub(super) const BARE: usize = 16;

/// The position of an entry in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) segment: SegmentId,
    pub(crate) offset: u64,
    pub(crate) length: u32,
    /// The entry's [`fingerprint`]. Storage format 3 has none.
    pub(crate) fingerprint: Option<u32>,
}

impl Location {
    pub(crate) fn encode(self, buffer: &mut [u8; BARE + 4]) -> &[u8] {
        let bits = u128::from(self.segment.0) << 96 | u128::from(self.offset) << 32 | u128::from(self.length);
        buffer[..BARE].copy_from_slice(&bits.to_be_bytes());
        let Some(fingerprint) = self.fingerprint else { return &buffer[..BARE] };
        buffer[BARE..].copy_from_slice(&fingerprint.to_be_bytes());
        buffer
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (bits, rest) = bytes.split_first_chunk()?;
        let bits = u128::from_be_bytes(*bits);
        let fingerprint = if rest.is_empty() { None } else { Some(u32::from_be_bytes(rest.try_into().ok()?)) };
        let segment = SegmentId((bits >> 96) as u32);
        let offset = (bits >> 32) as u64;
        Some(Self { segment, offset, length: bits as u32, fingerprint })
    }
}

/// The CRC-32C of an entry's queue, index and first bytes. It is stored separately from the entry, so it also detects
/// an intact entry that is misplaced or stale.
pub(crate) fn fingerprint(queue: QueueId, index: Index, entry: &[u8]) -> u32 {
    let mut bytes = [0; 16 + HEAD];
    let head = &entry[..entry.len().min(HEAD)];
    bytes[..16].copy_from_slice(&crate::keys::entry_key(queue, index.0));
    bytes[16..16 + head.len()].copy_from_slice(head);
    crc_fast::crc32_iscsi(&bytes)
}
