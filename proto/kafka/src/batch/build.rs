//! Writes record batches.

use bytes::BufMut;

use super::{Batch, BatchError, CODEC, CONTROL, HEADER_SIZE, LOG_APPEND_TIME, TRANSACTIONAL, at};
use crate::compression::{Compression, FAST_LEVEL};

/// Builds one batch.
#[derive(Debug)]
pub struct Builder {
    /// The header, followed by the records.
    batch: Vec<u8>,
    /// The current record, whose length must be known before it is appended.
    record: Vec<u8>,
    count: i32,
    base_timestamp: i64,
    max_timestamp: i64,
}

impl Builder {
    /// Begins a batch at an offset, without a producer.
    #[must_use]
    pub fn new(base_offset: i64) -> Self {
        // All other fields default to -1.
        let mut batch = vec![0xff; HEADER_SIZE];
        set(&mut batch, 0, base_offset.to_be_bytes());
        set(&mut batch, at::MAGIC, [2]);
        set(&mut batch, at::ATTRIBUTES, [0, 0]);
        Self { batch, record: Vec::new(), count: 0, base_timestamp: -1, max_timestamp: -1 }
    }

    /// Sets the producer, and the sequence number of the first record.
    #[must_use]
    pub fn producer(mut self, id: i64, epoch: i16, base_sequence: i32, is_transactional: bool) -> Self {
        set(&mut self.batch, at::PRODUCER_ID, id.to_be_bytes());
        set(&mut self.batch, at::PRODUCER_EPOCH, epoch.to_be_bytes());
        set(&mut self.batch, at::BASE_SEQUENCE, base_sequence.to_be_bytes());
        self.batch[at::ATTRIBUTES + 1] |= if is_transactional { TRANSACTIONAL } else { 0 };
        self
    }

    /// Appends a record. Offset deltas must ascend, and the timestamp is in milliseconds since 1970.
    pub fn push(
        &mut self,
        offset_delta: u32,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) {
        if self.count == 0 {
            self.base_timestamp = timestamp;
        }
        self.count += 1;
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.extend_to(offset_delta);
        let record = &mut self.record;
        record.clear();
        record.put_u8(0);
        put_varint(record, timestamp.wrapping_sub(self.base_timestamp));
        put_varint(record, offset_delta.into());
        put_nullable(record, key);
        put_nullable(record, value);
        put_varint(record, headers.len() as i64);
        for (name, value) in headers {
            put_nullable(record, Some(name));
            put_nullable(record, *value);
        }
        put_nullable(&mut self.batch, Some(record));
    }

    /// Makes the batch occupy all offsets up to this delta, so that consumers move past offsets without records.
    pub fn extend_to(&mut self, last_offset_delta: u32) {
        set(&mut self.batch, at::LAST_OFFSET_DELTA, last_offset_delta.to_be_bytes());
    }

    /// The size before compression, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.batch.len()
    }

    /// Completes the batch.
    #[must_use]
    pub fn finish(mut self, compression: Compression) -> Batch {
        set(&mut self.batch, at::BASE_TIMESTAMP, self.base_timestamp.to_be_bytes());
        set(&mut self.batch, at::MAX_TIMESTAMP, self.max_timestamp.to_be_bytes());
        set(&mut self.batch, at::COUNT, self.count.to_be_bytes());
        seal(self.batch, compression)
    }
}

impl Batch {
    /// The same batch with another codec. `level` applies to gzip, where a negative one is the default, and to zstd.
    /// The caller must have validated the batch, because it gets a new checksum.
    ///
    /// # Errors
    /// The records cannot be decompressed.
    pub fn recompress(&self, compression: Compression, level: i32) -> Result<Self, BatchError> {
        Ok(seal_at([&self.0[..HEADER_SIZE], &self.records()?.bytes[..]].concat(), compression, level))
    }

    /// The same batch with this time, in milliseconds since 1970, as the timestamp of all records. Only the header
    /// changes. The caller must have validated the batch, because it gets a new checksum.
    #[must_use]
    pub fn with_log_append_time(&self, time: i64) -> Self {
        let mut batch = self.0.to_vec();
        batch[at::ATTRIBUTES + 1] |= LOG_APPEND_TIME;
        set(&mut batch, at::MAX_TIMESTAMP, time.to_be_bytes());
        with_checksum(batch)
    }
}

/// The control batch that commits or aborts a producer's transaction. The timestamp is in milliseconds since 1970.
#[must_use]
pub fn marker(producer_id: i64, epoch: i16, is_commit: bool, timestamp: i64) -> Batch {
    let mut builder = Builder::new(0).producer(producer_id, epoch, -1, true);
    builder.batch[at::ATTRIBUTES + 1] |= CONTROL;
    // The key is a version and the type. The value is a version and the coordinator's epoch, which clients ignore.
    builder.push(0, timestamp, Some(&[0, 0, 0, u8::from(is_commit)]), Some(&[0; 6]), &[]);
    builder.finish(Compression::None)
}

/// Compresses the records, and sets the codec, the length and the checksum. If the codec fails, the records stay
/// uncompressed.
pub(super) fn seal(batch: Vec<u8>, compression: Compression) -> Batch {
    seal_at(batch, compression, FAST_LEVEL)
}

fn seal_at(mut batch: Vec<u8>, compression: Compression, level: i32) -> Batch {
    batch[at::ATTRIBUTES + 1] &= !CODEC;
    if compression != Compression::None
        && let Ok(mut compressed) = compression.compress_at(&batch[HEADER_SIZE..], level)
    {
        batch.truncate(HEADER_SIZE);
        batch.append(&mut compressed);
        batch[at::ATTRIBUTES + 1] |= compression as u8;
    }
    let length = (batch.len() - at::LEADER_EPOCH) as u32;
    set(&mut batch, at::LENGTH, length.to_be_bytes());
    with_checksum(batch)
}

fn with_checksum(mut batch: Vec<u8>) -> Batch {
    let checksum = warren_buffer::crc32c(&batch[at::ATTRIBUTES..]);
    set(&mut batch, at::CRC, checksum.to_be_bytes());
    Batch(batch.into())
}

fn set<const N: usize>(batch: &mut [u8], position: usize, value: [u8; N]) {
    batch[position..position + N].copy_from_slice(&value);
}

fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while zigzag >= 0x80 {
        out.put_u8(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.put_u8(zigzag as u8);
}

fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.put_slice(bytes.unwrap_or_default());
}
