//! Reads and writes integers, strings and tables. Reading never copies (strings and
//! tables are slices of the input) and never panics.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::short_str::ShortStr;
use crate::table::FieldTable;

/// Why encoded fields cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// A field reaches past the end of its frame, table or array.
    #[error("truncated field")]
    Truncated,
    /// There are bytes after the last field.
    #[error("{0} trailing bytes after the last field")]
    Trailing(usize),
    /// A short string of a method is not UTF-8.
    #[error("malformed UTF-8 in shortstr")]
    Utf8,
    /// A field table has an unknown type letter.
    #[error("unknown field type {0:#04x}")]
    FieldType(u8),
    /// Tables and arrays are nested deeper than [`crate::table::MAX_DEPTH`].
    #[error("field table nested too deeply")]
    TooDeep,
}

/// A read position in part of a buffer, such as a frame's payload.
#[derive(Debug)]
pub struct Cursor<'a> {
    source: &'a Bytes,
    at: usize,
    /// Where the part ends; at most the length of `source`.
    end: usize,
}

impl<'a> Cursor<'a> {
    /// Starts at the beginning of `source`.
    #[inline]
    pub fn new(source: &'a Bytes) -> Self {
        Cursor { source, at: 0, end: source.len() }
    }

    /// Starts at the beginning of a part of `source`. Unlike slicing, this does not change a
    /// reference count.
    #[inline]
    pub fn within(source: &'a Bytes, part: Range<usize>) -> Self {
        let end = part.end.min(source.len());
        Cursor { source, at: part.start.min(end), end }
    }

    /// The position in the source.
    #[inline]
    pub fn position(&self) -> usize {
        self.at
    }

    /// The number of unread bytes.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.end - self.at
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        let rest = self.source.get(self.at..self.end).unwrap_or_default();
        let bytes = rest.first_chunk::<N>().ok_or(WireError::Truncated)?;
        self.at += N;
        Ok(*bytes)
    }

    /// Reads a byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, WireError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Reads a short integer.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, WireError> {
        self.array().map(u16::from_be_bytes)
    }

    /// Reads a long integer.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, WireError> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a long long integer or a timestamp.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, WireError> {
        self.array().map(u64::from_be_bytes)
    }

    /// Reads the next `count` bytes, shared with the source.
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<Bytes, WireError> {
        if count > self.remaining() {
            return Err(WireError::Truncated);
        }
        let begin = self.at;
        self.at += count;
        Ok(if count == 0 { Bytes::new() } else { self.source.slice(begin..self.at) })
    }

    /// Skips `count` bytes.
    #[inline]
    pub fn skip(&mut self, count: usize) -> Result<(), WireError> {
        if count > self.remaining() {
            return Err(WireError::Truncated);
        }
        self.at += count;
        Ok(())
    }

    /// Reads a short string of a method with content. It may have any bytes, as with RabbitMQ.
    #[inline]
    pub fn raw_short_str(&mut self) -> Result<ShortStr, WireError> {
        let length = self.u8()?;
        self.take(usize::from(length)).map(ShortStr::from_wire)
    }

    /// An alias of [`Self::raw_short_str`].
    #[deprecated(note = "use `raw_short_str`")]
    pub fn short_octets(&mut self) -> Result<ShortStr, WireError> {
        self.raw_short_str()
    }

    /// Reads a short string of any other method, which must be UTF-8.
    #[inline]
    pub fn short_str(&mut self) -> Result<ShortStr, WireError> {
        let length = self.u8()?;
        ShortStr::from_utf8(self.take(usize::from(length))?)
    }

    /// Reads a long string, which may have any bytes.
    #[inline]
    pub fn long_str(&mut self) -> Result<Bytes, WireError> {
        let length = self.u32()?;
        self.take(usize::try_from(length).map_err(|_| WireError::Truncated)?)
    }

    /// Reads a field table and checks all of it.
    #[inline]
    pub fn table(&mut self) -> Result<FieldTable, WireError> {
        FieldTable::from_bytes(self.long_str()?)
    }

    /// Reads the remaining bytes.
    #[inline]
    pub fn rest(&mut self) -> Bytes {
        let begin = self.at;
        self.at = self.end;
        self.source.slice(begin..self.end)
    }

    /// Fails if there are bytes after the last field.
    #[inline]
    pub fn finish(&self) -> Result<(), WireError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(WireError::Trailing(left)),
        }
    }
}

/// Writes a short string.
#[inline]
pub fn put_short_str(to: &mut BytesMut, text: &ShortStr) {
    put_short_bytes(to, text.as_bytes());
}

/// Writes up to 255 bytes as a short string, and truncates the rest.
#[inline]
pub fn put_short_bytes(to: &mut BytesMut, bytes: &[u8]) {
    let length = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
    to.put_u8(length);
    to.put_slice(bytes.get(..usize::from(length)).unwrap_or_default());
}

/// Writes a long string, or a table or array that is in wire form.
#[inline]
pub fn put_long_str(to: &mut BytesMut, bytes: &[u8]) {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    to.put_u32(length);
    to.put_slice(bytes);
}
