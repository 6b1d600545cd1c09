//! Reads the records of a batch.

use bytes::Bytes;

use super::BatchError;

/// The decompressed records of a batch.
#[derive(Clone, Debug)]
pub struct RecordSet {
    pub(super) bytes: Bytes,
    pub(super) base_timestamp: i64,
    /// Replaces the timestamps of all records.
    pub(super) log_append_time: Option<i64>,
}

/// A record, which borrows from its [`RecordSet`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The distance from the batch's base offset.
    pub offset_delta: u32,
    /// The producer's timestamp or the batch's log append time, in milliseconds since 1970, or -1.
    pub timestamp: i64,
    /// The key; null differs from empty.
    pub key: Option<&'a [u8]>,
    /// The value; null marks a tombstone.
    pub value: Option<&'a [u8]>,
    /// The headers.
    pub headers: Headers<'a>,
    /// The whole record with its length.
    pub(super) encoded: &'a [u8],
}

/// The names and values of a record's headers, in order. Names may repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Headers<'a>(&'a [u8]);

impl<'a> Iterator for Headers<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        Some((nullable(&mut self.0)??, nullable(&mut self.0)?))
    }
}

impl RecordSet {
    /// Iterates over the records, and ends after the first error.
    pub fn iter(&self) -> impl Iterator<Item = Result<Record<'_>, BatchError>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            (!rest.is_empty()).then(|| {
                record(&mut rest, self.base_timestamp, self.log_append_time).ok_or_else(|| {
                    rest = &[];
                    BatchError::Invalid("a record is malformed")
                })
            })
        })
    }

    /// Returns a part of one of this set's records without copying it.
    #[must_use]
    pub fn share(&self, part: &[u8]) -> Bytes {
        self.bytes.slice_ref(part)
    }
}

#[inline]
fn record<'a>(input: &mut &'a [u8], base_timestamp: i64, log_append_time: Option<i64>) -> Option<Record<'a>> {
    let start = *input;
    let mut fields = nullable(input)??;
    let _attributes = fields.split_off_first()?;
    let timestamp = log_append_time.unwrap_or(base_timestamp.wrapping_add(varint(&mut fields, LONG)?));
    let offset_delta = varint(&mut fields, INT)?.try_into().ok()?;
    let key = nullable(&mut fields)?;
    let value = nullable(&mut fields)?;
    let header_count = usize::try_from(varint(&mut fields, INT)?).ok()?;
    let mut headers = Headers(fields);
    for _ in 0..header_count {
        headers.next()?;
    }
    let encoded = &start[..start.len() - input.len()];
    headers.0.is_empty().then_some(Record { offset_delta, timestamp, key, value, headers: Headers(fields), encoded })
}

/// Removes a length and that many bytes. The outer `None` is an error, and the inner one is null.
#[inline]
fn nullable<'a>(input: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match varint(input, INT)? {
        -1 => Some(None),
        length => input.split_off(..usize::try_from(length).ok()?).map(Some),
    }
}

/// The maximum sizes of a 32-bit and a 64-bit integer, in bytes. Clients reject longer encodings.
const INT: u32 = 5;
const LONG: u32 = 10;

/// Removes a zigzag-encoded integer.
#[inline]
fn varint(input: &mut &[u8], max_size: u32) -> Option<i64> {
    let mut value = 0u64;
    for index in 0..max_size {
        let byte = *input.split_off_first()?;
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    None
}
