//! Entries, which have the same encoding in publishes and in delivered chunks.
//!
//! ```text
//! message     0 (1 bit), size (31 bits), bytes
//! sub-batch   1 (1 bit), codec (3 bits), unused (4 bits), messages (u16), uncompressed size (u32), size (u32), bytes
//! ```
//!
//! The uncompressed bytes of a sub-batch are a sequence of message entries.

use crate::wire::{DecodeError, Reader};

/// The length of the size field of a message entry.
pub const MESSAGE_HEADER: usize = 4;

/// A message or a sub-batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The whole entry.
    pub encoded: &'a [u8],
    /// The message, or the possibly compressed messages of a sub-batch.
    pub data: &'a [u8],
    /// Set for a sub-batch.
    pub sub_batch: Option<SubBatch>,
}

/// The header of a sub-batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubBatch {
    /// The compression: 0 none, 1 gzip, 2 Snappy, 3 LZ4, 4 Zstandard.
    pub codec: u8,
    /// The number of messages. A sub-batch with 0 is well-formed, but must not be stored.
    pub messages: u16,
    /// The size of the messages before compression, as the publisher claims it.
    pub uncompressed_size: u32,
}

impl<'a> Entry<'a> {
    #[inline]
    pub(crate) fn read(from: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let start = from.rest();
        let sub_batch = if start.first().is_some_and(|byte| byte & 0x80 != 0) {
            Some(SubBatch { codec: (from.u8()? >> 4) & 7, messages: from.u16()?, uncompressed_size: from.u32()? })
        } else {
            None
        };
        let size = from.u32()?;
        let data = from.take(size as usize)?;
        Ok(Self { encoded: &start[..start.len() - from.rest().len()], data, sub_batch })
    }

    /// Whether it is a sub-batch with a codec.
    #[inline]
    #[must_use]
    pub fn is_compressed(&self) -> bool {
        self.sub_batch.is_some_and(|batch| batch.codec != 0)
    }

    /// The number of offsets that the entry occupies.
    #[inline]
    #[must_use]
    pub fn messages(&self) -> u32 {
        self.sub_batch.map_or(1, |batch| batch.messages.into())
    }
}

/// Iterates over consecutive entries, and ends after the first error.
pub fn entries(bytes: &[u8]) -> impl Iterator<Item = Result<Entry<'_>, DecodeError>> {
    let mut reader = Some(Reader::new(bytes));
    std::iter::from_fn(move || {
        let entry = Entry::read(reader.as_mut().filter(|reader| !reader.rest().is_empty())?);
        reader.take_if(|_| entry.is_err());
        Some(entry)
    })
}
