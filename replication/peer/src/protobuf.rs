//! Reads and writes protobuf fields in place, for the [frequent messages](crate::messages::frequent).

use crate::table::{Rows, Table};

// The wire types.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const DELIMITED: u64 = 2;

/// Appends fields to a buffer. Tables are written directly into that buffer.
pub(crate) struct Writer(pub(crate) Table);

impl Writer {
    /// Writes an `optional` integer or boolean that is set.
    #[inline]
    pub(crate) fn present(&mut self, tag: u64, value: u64) {
        self.0.number(tag << 3 | VARINT);
        self.0.number(value);
    }

    /// Writes an integer or boolean, unless it is 0.
    #[inline]
    pub(crate) fn number(&mut self, tag: u64, value: u64) {
        if value != 0 {
            self.present(tag, value);
        }
    }

    /// Writes a `fixed64`, unless it is 0.
    #[inline]
    pub(crate) fn fixed(&mut self, tag: u64, value: u64) {
        if value != 0 {
            self.0.number(tag << 3 | FIXED64);
            self.0.bytes.extend_from_slice(&value.to_le_bytes());
        }
    }

    /// Writes the concatenation of `parts` as one `bytes` field, even if it is empty.
    #[inline]
    pub(crate) fn bytes(&mut self, tag: u64, parts: &[&[u8]]) {
        self.0.number(tag << 3 | DELIMITED);
        self.0.number(parts.iter().map(|part| part.len() as u64).sum());
        parts.iter().for_each(|part| self.0.bytes.extend_from_slice(part));
    }

    /// Writes all fields of a generated type.
    pub(crate) fn generated(&mut self, message: &impl prost::Message) {
        // This fails only if the buffer cannot grow.
        let _ = message.encode(&mut self.0.bytes);
    }

    /// Writes a table as a `bytes` field, even if it is empty.
    #[inline]
    pub(crate) fn table(&mut self, tag: u64, rows: impl FnOnce(&mut Table)) {
        self.0.restart();
        self.nested(tag, 0, |field| rows(&mut field.0));
    }

    /// Writes a nested message in one pass. `estimate` is its approximate size in bytes, and determines the space
    /// reserved for its length. A wrong estimate costs a move of the contents.
    #[inline]
    pub(crate) fn nested(&mut self, tag: u64, estimate: usize, fields: impl FnOnce(&mut Self)) {
        self.0.number(tag << 3 | DELIMITED);
        let start = self.0.bytes.len();
        self.0.number(estimate as u64);
        let end = self.0.bytes.len();
        fields(self);
        let length = self.0.bytes.len() - end;
        if length.max(estimate) < 0x80 {
            self.0.bytes[start] = length as u8;
        } else {
            self.set_length(start, end, length);
        }
    }

    /// Replaces the varint at `start..end` with `length`.
    #[inline(never)]
    fn set_length(&mut self, start: usize, end: usize, length: usize) {
        let width = length.max(1).ilog2() as usize / 7 + 1;
        if width != end - start {
            self.0.bytes.splice(start..end, std::iter::repeat_n(0, width));
        }
        for (nth, byte) in self.0.bytes[start..start + width].iter_mut().enumerate() {
            *byte = (length >> (7 * nth)) as u8 | if nth + 1 < width { 0x80 } else { 0 };
        }
    }
}

/// Reads fields that are in the order of their tags, as prost writes them. Holds the unread bytes.
///
/// A field that is malformed, unknown, duplicated or out of order is never consumed, so [`Self::finish`] detects it.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    /// The varint at the start of `bytes`, and the bytes after it.
    #[inline]
    fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
        let mut rows = Rows::new(bytes);
        Some((rows.number().ok()?, rows.rest()))
    }

    /// The bytes after the next key, if it matches. `tag` must be below 16, so that the key is one byte.
    #[inline]
    fn after(&self, tag: u64, wire_type: u64) -> Option<&'a [u8]> {
        let (key, rest) = self.0.split_first()?;
        (u64::from(*key) == tag << 3 | wire_type).then_some(rest)
    }

    /// Reads an `optional` integer or boolean.
    #[inline]
    pub(crate) fn optional(&mut self, tag: u64) -> Option<u64> {
        let (value, rest) = Self::varint(self.after(tag, VARINT)?)?;
        self.0 = rest;
        Some(value)
    }

    /// Reads an integer or boolean, which is 0 if it is absent.
    #[inline]
    pub(crate) fn number(&mut self, tag: u64) -> u64 {
        self.optional(tag).unwrap_or(0)
    }

    /// Reads a `fixed64`, which is 0 if it is absent.
    #[inline]
    pub(crate) fn fixed(&mut self, tag: u64) -> u64 {
        let Some((value, rest)) = self.after(tag, FIXED64).and_then(<[u8]>::split_first_chunk) else { return 0 };
        self.0 = rest;
        u64::from_le_bytes(*value)
    }

    /// Reads a `bytes` field or a nested message.
    #[inline]
    pub(crate) fn bytes(&mut self, tag: u64) -> Option<&'a [u8]> {
        self.delimited(self.after(tag, DELIMITED)?)
    }

    /// Like [`Self::bytes`] for a field with any tag, which it also returns.
    #[inline]
    pub(crate) fn one_of(&mut self) -> Option<(u64, &'a [u8])> {
        let (key, rest) = Self::varint(self.0).filter(|(key, _)| key & 7 == DELIMITED)?;
        Some((key >> 3, self.delimited(rest)?))
    }

    #[inline]
    fn delimited(&mut self, after_key: &'a [u8]) -> Option<&'a [u8]> {
        let (length, rest) = Self::varint(after_key)?;
        let (field, rest) = rest.split_at_checked(length.try_into().ok()?)?;
        self.0 = rest;
        Some(field)
    }

    /// Returns `None` if any bytes are unread.
    #[inline]
    pub(crate) fn finish(self) -> Option<()> {
        self.0.is_empty().then_some(())
    }
}
