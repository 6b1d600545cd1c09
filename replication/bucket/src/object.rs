//! The format of an object with log entries. Numbers are little-endian.
//!
//! | Part | Contents |
//! | --- | --- |
//! | Header | `WARRENA1`; the cluster, nonce, queue and first index (8 bytes each); the block table; the length and CRC-32C of the message index, if any (4 bytes each) |
//! | Row of the block table | The block's number of entries, length and CRC-32C (4 bytes each) |
//! | Block | Unchanged entries, each after its length (4 bytes) |
//! | Message index | Optional, after the last block (§7.7). Release 0.5.0 ignores it, and the end of the header |
//!
//! The key has the header's length and checksum, so a range read can be verified up to the key.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use warren_buffer::{SHARE_FROM, crc32c, crc32c_of_parts};
use warren_replication::archive::{Change, WriterId};
use warren_replication::record::{self, RecordError};
use warren_types::{Index, Position, QueueId, WallTime};

use crate::EntriesKey;

const MAGIC: &[u8] = b"WARRENA1";
/// The maximum size of a block with several entries. A block is the smallest unit of a read.
const BLOCK_BYTES: usize = 64 << 10;
const ROW_BYTES: usize = 12;
const LENGTH_BYTES: usize = 4;

/// An encoded object.
#[derive(Clone, Debug)]
pub struct Object {
    /// Its key.
    pub key: EntriesKey,
    /// Its last entry.
    pub last: Position,
    /// The size of its entries in bytes.
    pub bytes: u64,
    pub(crate) parts: Vec<Bytes>,
}

impl Object {
    /// The change that records the upload of this object.
    #[must_use]
    pub fn uploaded(&self) -> Change {
        let EntriesKey { writer, first, last_time, .. } = self.key;
        Change::Uploaded { writer, first, last: self.last, time: last_time.as_millis(), bytes: self.bytes }
    }
}

/// Encodes consecutive entries. It checksums them, so it belongs on a blocking thread.
#[derive(Debug)]
pub struct ObjectBuilder {
    object: Object,
    header: Vec<u8>,
    /// The parts of the current block, which continues in `copied`.
    block: Vec<Bytes>,
    copied: Vec<u8>,
    block_bytes: usize,
    block_entries: u32,
}

impl ObjectBuilder {
    /// Starts an object at the entry `first`.
    #[must_use]
    pub fn new(queue: QueueId, writer: WriterId, first: Index) -> Self {
        let last = first.before();
        let key = EntriesKey {
            queue,
            writer,
            last,
            first,
            last_time: WallTime::EPOCH,
            first_time: WallTime::EPOCH,
            header_len: 0,
            checksum: 0,
        };
        let object = Object { key, last: Position::default(), bytes: 0, parts: Vec::new() };
        Self { object, header: identity(&key), block: Vec::new(), copied: Vec::new(), block_bytes: 0, block_entries: 0 }
    }

    /// The index that the next entry must have.
    #[must_use]
    pub fn next_index(&self) -> Index {
        self.object.key.last.next()
    }

    /// The size of the entries so far, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.object.bytes
    }

    /// Appends an entry whose checksum the caller has verified. The object shares the buffer of a large entry.
    ///
    /// # Errors
    /// The entry is malformed, or is not the next one.
    pub fn push_verified(&mut self, entry: &Bytes) -> Result<(), RecordError> {
        let position = record::position(entry)?;
        let time = WallTime::from_millis(record::time(entry)?);
        if position.index != self.next_index() {
            return Err(RecordError::Misplaced(position.index));
        }
        let size = LENGTH_BYTES + entry.len();
        if u32::try_from(size).is_err() {
            return Err(RecordError::Malformed("too large"));
        }
        if self.block_bytes + size > BLOCK_BYTES {
            self.end_block();
        }
        self.copied.put_u32_le(entry.len() as u32);
        if entry.len() < SHARE_FROM {
            self.copied.extend_from_slice(entry);
        } else {
            self.end_part();
            self.block.push(entry.clone());
        }
        self.block_bytes += size;
        self.block_entries += 1;
        let object = &mut self.object;
        if object.bytes == 0 {
            object.key.first_time = time;
        }
        object.last = position;
        object.key.last = position.index;
        object.key.last_time = time;
        object.bytes += entry.len() as u64;
        Ok(())
    }

    fn end_part(&mut self) {
        if !self.copied.is_empty() {
            self.block.push(Bytes::copy_from_slice(&self.copied));
            self.copied.clear();
        }
    }

    fn end_block(&mut self) {
        self.end_part();
        if !self.block.is_empty() {
            self.header.put_u32_le(std::mem::take(&mut self.block_entries));
            self.header.put_u32_le(std::mem::take(&mut self.block_bytes) as u32);
            self.header.put_u32_le(crc32c_of_parts(&self.block));
            self.object.parts.append(&mut self.block);
        }
    }

    /// The object, or `None` if it has no entries.
    #[must_use]
    pub fn finish(self) -> Option<Object> {
        self.finish_with_index(None)
    }

    /// Like [`Self::finish`], and appends the message index of the entries.
    #[must_use]
    pub fn finish_with_index(mut self, index: Option<Bytes>) -> Option<Object> {
        self.end_block();
        if let Some(index) = index
            && let Ok(length) = u32::try_from(index.len())
        {
            self.header.put_u32_le(length);
            self.header.put_u32_le(crc32c(&index));
            self.object.parts.push(index);
        }
        let Self { mut object, header, .. } = self;
        object.key.header_len = header.len() as u64;
        object.key.checksum = crc32c(&header);
        object.parts.insert(0, header.into());
        (object.bytes > 0).then_some(object)
    }
}

/// The start of the header.
fn identity(key: &EntriesKey) -> Vec<u8> {
    let numbers = [key.writer.cluster, key.writer.nonce, key.queue.0, key.first.0].map(u64::to_le_bytes);
    [MAGIC, numbers.as_flattened()].concat()
}

/// A row of the block table.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    pub(crate) entries: Range<Index>,
    /// Its position in the object.
    pub(crate) bytes: Range<u64>,
    checksum: u32,
}

impl Block {
    /// Decodes a header; `None` if it does not match the key.
    pub(crate) fn table(key: &EntriesKey, header: &[u8]) -> Option<Vec<Self>> {
        let rows = header.strip_prefix(&identity(key)[..]).filter(|_| crc32c(header) == key.checksum)?;
        let mut index = key.first;
        let mut position = key.header_len;
        let mut blocks = Vec::new();
        for row in rows.as_chunks::<ROW_BYTES>().0 {
            let mut row = &row[..];
            let entries = index..Index(index.0.checked_add(row.get_u32_le().into())?);
            let bytes = position..position.checked_add(row.get_u32_le().into())?;
            if entries.is_empty() || bytes.is_empty() {
                return None;
            }
            index = entries.end;
            position = bytes.end;
            blocks.push(Self { entries, bytes, checksum: row.get_u32_le() });
        }
        (index.before() == key.last).then_some(blocks)
    }

    /// The place of the message index, which covers all entries; `None` if the header has none or is damaged.
    pub(crate) fn message_index(key: &EntriesKey, header: &[u8]) -> Option<Self> {
        let start = Self::table(key, header)?.last()?.bytes.end;
        let mut rest = header.get(identity(key).len()..)?.as_chunks::<ROW_BYTES>().1;
        let length = rest.try_get_u32_le().ok().filter(|length| *length > 0)?;
        let checksum = rest.try_get_u32_le().ok()?;
        Some(Self { entries: key.first..key.last.next(), bytes: start..start.checked_add(length.into())?, checksum })
    }

    pub(crate) fn size(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    pub(crate) fn is_intact(&self, contents: &[u8]) -> bool {
        crc32c(contents) == self.checksum
    }
}

/// Takes the next entry from the rest of a block.
pub(crate) fn take_entry<'a>(block: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = block.split_first_chunk::<LENGTH_BYTES>()?;
    let (entry, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *block = rest;
    Some(entry)
}
