//! Record batches of message format 2.
//!
//! ```text
//!  0  base offset        i64     27  base timestamp   i64
//!  8  length of the rest i32     35  max timestamp    i64
//! 12  leader epoch       i32     43  producer ID      i64
//! 16  magic (2)          i8      51  producer epoch   i16
//! 17  CRC-32C of 21..    u32     53  base sequence    i32
//! 21  attributes         i16     57  record count     i32
//! 23  last offset delta  i32     61  records, compressed as a whole
//! ```
//!
//! The checksum does not cover the base offset and the leader epoch, so a batch is stored as it was received and gets
//! both when it is served.

mod build;
mod copy;
mod record;
#[cfg(test)]
mod tests;

use bytes::{BufMut, Bytes, BytesMut};

pub use build::{Builder, marker};
pub use record::{Headers, Record, RecordSet};

use crate::compression::{Compression, DecompressError, small_size};

/// The size of a batch's header, in bytes.
pub const HEADER_SIZE: usize = 61;
/// The maximum size of a batch's records after decompression, in bytes.
pub const MAX_DECOMPRESSED: usize = 64 << 20;

/// The positions of the header's fields.
mod at {
    pub(super) const LENGTH: usize = 8;
    pub(super) const LEADER_EPOCH: usize = 12;
    pub(super) const MAGIC: usize = 16;
    pub(super) const CRC: usize = 17;
    pub(super) const ATTRIBUTES: usize = 21;
    pub(super) const LAST_OFFSET_DELTA: usize = 23;
    pub(super) const BASE_TIMESTAMP: usize = 27;
    pub(super) const MAX_TIMESTAMP: usize = 35;
    pub(super) const PRODUCER_ID: usize = 43;
    pub(super) const PRODUCER_EPOCH: usize = 51;
    pub(super) const BASE_SEQUENCE: usize = 53;
    pub(super) const COUNT: usize = 57;
}

/// The bits in the low byte of the attributes.
const CODEC: u8 = 0x07;
const LOG_APPEND_TIME: u8 = 0x08;
const TRANSACTIONAL: u8 = 0x10;
const CONTROL: u8 = 0x20;

/// Why a batch is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The batch is truncated or damaged, so a retry may succeed.
    #[error("corrupt record batch: {0}")]
    Corrupt(&'static str),
    /// The batch is intact, but breaks a rule of the format.
    #[error("invalid record batch: {0}")]
    Invalid(&'static str),
    /// The records cannot be decompressed.
    #[error(transparent)]
    Decompress(#[from] DecompressError),
}

/// One batch with a complete header and the right length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch(Bytes);

/// The results of [`Batch::validate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The highest timestamp of the records, in milliseconds since 1970. Some clients leave it out of the header.
    pub max_timestamp: i64,
    /// The lowest timestamp other than -1, which stands for none.
    pub min_timestamp: Option<i64>,
    /// Whether a record has a null key.
    pub lacks_key: bool,
    /// The size of the records after decompression, in bytes.
    pub size: usize,
}

impl Batch {
    /// Wraps exactly one batch. Reads only the header.
    ///
    /// # Errors
    /// The bytes are not one batch of format 2.
    pub fn parse(mut bytes: Bytes) -> Result<Self, BatchError> {
        let batch = Self::split(&mut bytes)?;
        if bytes.is_empty() { Ok(batch) } else { Err(BatchError::Invalid("expected exactly one batch per partition")) }
    }

    /// Removes the first of several consecutive batches.
    ///
    /// # Errors
    /// The bytes do not begin with a batch of format 2.
    pub fn split(bytes: &mut Bytes) -> Result<Self, BatchError> {
        if bytes.get(at::MAGIC).is_some_and(|magic| *magic != 2) {
            return Err(BatchError::Invalid("only message format 2 is supported"));
        }
        let length =
            bytes.get(at::LENGTH..).and_then(|rest| rest.first_chunk()).map(|length| u32::from_be_bytes(*length));
        let size = length.map(|length| at::LEADER_EPOCH + length as usize);
        let size = size.filter(|size| (HEADER_SIZE..=bytes.len()).contains(size));
        Ok(Self(bytes.split_to(size.ok_or(BatchError::Corrupt("the length does not match the data"))?)))
    }

    fn field<const N: usize>(&self, position: usize) -> [u8; N] {
        std::array::from_fn(|index| self.0[position + index])
    }

    fn attributes(&self) -> u8 {
        self.0[at::ATTRIBUTES + 1]
    }

    /// The whole batch.
    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// The offset that the records' deltas refer to. It is meaningful only in a batch that a broker has served.
    #[must_use]
    pub fn base_offset(&self) -> i64 {
        i64::from_be_bytes(self.field(0))
    }

    /// The codec of the records; `None` if it is unknown.
    #[must_use]
    pub fn compression(&self) -> Option<Compression> {
        Compression::from_code(self.attributes() & CODEC)
    }

    /// Whether the batch belongs to a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes() & TRANSACTIONAL != 0
    }

    /// Whether the batch holds a transaction marker instead of data.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes() & CONTROL != 0
    }

    /// The number of offsets that the batch occupies, minus one. Compaction does not change it.
    #[must_use]
    pub fn last_offset_delta(&self) -> i32 {
        i32::from_be_bytes(self.field(at::LAST_OFFSET_DELTA))
    }

    /// The producer's ID, or -1 if the producer is not idempotent.
    #[must_use]
    pub fn producer_id(&self) -> i64 {
        i64::from_be_bytes(self.field(at::PRODUCER_ID))
    }

    /// The producer's epoch, or -1.
    #[must_use]
    pub fn producer_epoch(&self) -> i16 {
        i16::from_be_bytes(self.field(at::PRODUCER_EPOCH))
    }

    /// The sequence number of the first record, or -1. It wraps from `i32::MAX` to 0.
    #[must_use]
    pub fn base_sequence(&self) -> i32 {
        i32::from_be_bytes(self.field(at::BASE_SEQUENCE))
    }

    /// The number of records.
    #[must_use]
    pub fn count(&self) -> i32 {
        i32::from_be_bytes(self.field(at::COUNT))
    }

    /// Checks a batch from a producer, so that no consumer can fail on it later. An uncompressed batch takes one pass
    /// without allocations.
    ///
    /// # Errors
    /// The checksum is wrong, the header or a record is invalid, or the records exceed [`MAX_DECOMPRESSED`].
    pub fn validate(&self) -> Result<Summary, BatchError> {
        self.validate_within(MAX_DECOMPRESSED)
    }

    /// Like [`Self::validate`], but returns `None` as soon as the batch turns out to be [large](Self::is_large).
    #[must_use]
    pub fn validate_if_small(&self) -> Option<Result<Summary, BatchError>> {
        Some(self.validate_within(small_size(self.0.len())))
            .filter(|result| !matches!(result, Err(BatchError::Decompress(DecompressError::TooLarge(_)))))
    }

    /// Whether its records decompress to more than their [`small_size`].
    #[must_use]
    pub fn is_large(&self) -> bool {
        matches!(
            self.records_within(small_size(self.0.len())),
            Err(BatchError::Decompress(DecompressError::TooLarge(_)))
        )
    }

    fn validate_within(&self, limit: usize) -> Result<Summary, BatchError> {
        let require = |holds: bool, problem| if holds { Ok(()) } else { Err(BatchError::Invalid(problem)) };
        self.check_crc()?;
        require(!self.is_control(), "clients may not write control records")?;
        require(self.attributes() & LOG_APPEND_TIME == 0, "clients may not set the timestamp type LogAppendTime")?;
        require(self.count() > 0, "the batch is empty")?;
        require(self.last_offset_delta() == self.count() - 1, "the last offset delta does not match the record count")?;
        let is_idempotent = self.producer_id() >= 0;
        require(is_idempotent || !self.is_transactional(), "a transactional batch needs a producer ID")?;
        let has_sequence = self.base_sequence() >= 0 && self.producer_epoch() >= 0;
        require(has_sequence || !is_idempotent, "a producer ID needs an epoch and a sequence number")?;
        let records = self.records_within(limit)?;
        let mut count = 0;
        let mut summary =
            Summary { max_timestamp: -1, min_timestamp: None, lacks_key: false, size: records.bytes.len() };
        for record in records.iter() {
            let record = record?;
            require(record.offset_delta == count, "the offset deltas are not consecutive")?;
            summary.max_timestamp = summary.max_timestamp.max(record.timestamp);
            if record.timestamp != -1 && summary.min_timestamp.is_none_or(|min| record.timestamp < min) {
                summary.min_timestamp = Some(record.timestamp);
            }
            summary.lacks_key |= record.key.is_none();
            count += 1;
        }
        require(count == self.count() as u32, "the record count does not match the records")?;
        Ok(summary)
    }

    /// Decompresses the records, if necessary.
    ///
    /// # Errors
    /// The codec is unknown, or the records are corrupt or exceed [`MAX_DECOMPRESSED`].
    pub fn records(&self) -> Result<RecordSet, BatchError> {
        self.records_within(MAX_DECOMPRESSED)
    }

    fn records_within(&self, limit: usize) -> Result<RecordSet, BatchError> {
        let bytes = match self.compression().ok_or(BatchError::Invalid("unknown compression codec"))? {
            Compression::None => self.0.slice(HEADER_SIZE..),
            codec => codec.decompress(&self.0[HEADER_SIZE..], limit)?.into(),
        };
        let base_timestamp = i64::from_be_bytes(self.field(at::BASE_TIMESTAMP));
        Ok(RecordSet { bytes, base_timestamp, log_append_time: self.log_append_time() })
    }

    /// The batch as it is served at `offset`: a new start, which is written to `scratch`, and the unchanged rest. The
    /// leader epoch is left unknown (-1), which makes consumers skip their checks for a truncated log.
    #[must_use]
    pub fn at_offset(&self, offset: i64, scratch: &mut BytesMut) -> [Bytes; 2] {
        scratch.put_i64(offset);
        scratch.put_slice(&self.0[at::LENGTH..at::LEADER_EPOCH]);
        scratch.put_i32(-1);
        [scratch.split().freeze(), self.0.slice(at::MAGIC..)]
    }

    /// Rewrites the batch with only the records that `keep` accepts, for key compaction. The result occupies the same
    /// offsets, and has the same producer and codec. Returns `None` if no record remains.
    ///
    /// # Errors
    /// The records cannot be read.
    pub fn retain(&self, mut keep: impl FnMut(&Record<'_>) -> bool) -> Result<Option<Self>, BatchError> {
        let mut kept = Vec::new();
        let mut count = 0i32;
        for record in self.records()?.iter() {
            let record = record?;
            if keep(&record) {
                kept.extend_from_slice(record.encoded);
                count += 1;
            }
        }
        if count == 0 || count == self.count() {
            return Ok((count > 0).then(|| self.clone()));
        }
        let mut batch = self.0[..HEADER_SIZE].to_vec();
        batch[at::COUNT..].copy_from_slice(&count.to_be_bytes());
        batch.append(&mut kept);
        Ok(Some(build::seal(batch, self.compression().unwrap_or_default())))
    }
}
