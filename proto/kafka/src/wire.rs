//! Reads and writes the primitive encodings: lengths, variable-length integers and tagged fields.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The maximum number of array elements in one message, over all of its arrays. An element can take one byte on the wire
/// and a hundred in memory, so the size of the input alone is not a sufficient bound.
pub const MAX_ELEMENTS: usize = 250_000;
/// Shorter byte strings are copied, which is cheaper than a separate slice in a vectored write.
const MIN_SHARED: usize = 2_048;

/// Why a message cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}", field.unwrap_or("message"))]
pub struct DecodeError {
    /// The innermost field that was being read.
    pub field: Option<&'static str>,
    /// The defect.
    pub problem: &'static str,
}

impl DecodeError {
    pub(crate) const fn new(problem: &'static str) -> Self {
        Self { field: None, problem }
    }

    pub(crate) fn within(self, field: &'static str) -> Self {
        Self { field: self.field.or(Some(field)), ..self }
    }
}

/// A value with an encoding that may depend on the message's version.
pub trait Wire: Sized {
    /// Reads a value.
    ///
    /// # Errors
    /// The input is malformed or exceeds a limit.
    fn read(reader: &mut Reader) -> Result<Self, DecodeError>;

    /// Writes the value.
    fn write(&self, writer: &mut Writer);
}

/// Decodes a value from the start of `bytes`. Like Kafka, it ignores trailing bytes.
///
/// # Errors
/// The input is malformed or exceeds a limit.
pub fn decode<T: Wire>(bytes: Bytes, version: i16, flexible: bool) -> Result<T, DecodeError> {
    T::read(&mut Reader::new(bytes, version, flexible))
}

/// Encodes a value into one buffer.
pub fn encode<T: Wire>(value: &T, version: i16, flexible: bool) -> Bytes {
    let mut writer = Writer::new(version, flexible);
    value.write(&mut writer);
    writer.into_bytes()
}

/// The unread part of a message.
#[derive(Debug)]
pub struct Reader {
    bytes: Bytes,
    pub(crate) version: i16,
    /// Whether the version has compact lengths and tagged fields.
    pub(crate) flexible: bool,
    elements_left: usize,
}

const TRUNCATED: DecodeError = DecodeError::new("the input ends too early");

impl Reader {
    pub(crate) fn new(bytes: Bytes, version: i16, flexible: bool) -> Self {
        Self { bytes, version, flexible, elements_left: MAX_ELEMENTS }
    }

    pub(crate) fn into_rest(self) -> Bytes {
        self.bytes
    }

    pub(crate) fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let value = *self.bytes.first_chunk().ok_or(TRUNCATED)?;
        self.bytes.advance(N);
        Ok(value)
    }

    pub(crate) fn take(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        if length > self.bytes.len() { Err(TRUNCATED) } else { Ok(self.bytes.split_to(length)) }
    }

    fn varint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0;
        for shift in (0..32).step_by(7) {
            let [byte] = self.fixed()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(DecodeError::new("a variable-length integer is too long"))
    }

    /// Reads the length of a string (`is_short`), a byte string or an array. `None` means null.
    pub(crate) fn length(&mut self, is_short: bool) -> Result<Option<usize>, DecodeError> {
        let length = match (self.flexible, is_short) {
            (true, _) => i64::from(self.varint()?) - 1,
            (false, true) => i16::from_be_bytes(self.fixed()?).into(),
            (false, false) => i32::from_be_bytes(self.fixed()?).into(),
        };
        match usize::try_from(length) {
            Ok(length) if length > self.bytes.len() => Err(DecodeError::new("a length exceeds the remaining input")),
            Ok(length) if is_short && length > i16::MAX as usize => Err(DecodeError::new("a string is too long")),
            length => Ok(length.ok()),
        }
    }

    /// Counts the elements of an array against [`MAX_ELEMENTS`].
    pub(crate) fn spend(&mut self, elements: usize) -> Result<(), DecodeError> {
        let left = self.elements_left.checked_sub(elements);
        self.elements_left = left.ok_or(DecodeError::new("the message has more than 250,000 array elements"))?;
        Ok(())
    }

    /// Passes each tagged field at the end of a structure to `field`, which may leave it unread.
    pub(crate) fn tagged_fields(
        &mut self,
        field: &mut dyn FnMut(u32, &mut Self) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let count = if self.flexible { self.varint()? } else { 0 };
        for _ in 0..count {
            let tag = self.varint()?;
            let length = self.varint()?;
            let mut value = Self { bytes: self.take(length as usize)?, ..*self };
            field(tag, &mut value)?;
            self.elements_left = value.elements_left;
        }
        Ok(())
    }
}

/// An encoded message, in pieces so that large byte strings are not copied.
#[derive(Debug)]
pub struct Writer {
    pieces: Vec<Bytes>,
    tail: BytesMut,
    pub(crate) version: i16,
    pub(crate) flexible: bool,
}

impl Writer {
    pub(crate) fn new(version: i16, flexible: bool) -> Self {
        Self { pieces: Vec::new(), tail: BytesMut::with_capacity(256), version, flexible }
    }

    pub(crate) fn put(&mut self, bytes: &[u8]) {
        self.tail.put_slice(bytes);
    }

    /// Writes a byte string without copying it, unless it is short.
    pub(crate) fn share(&mut self, bytes: &Bytes) {
        if bytes.len() < MIN_SHARED {
            return self.put(bytes);
        }
        if !self.tail.is_empty() {
            self.pieces.push(self.tail.split().freeze());
        }
        self.pieces.push(bytes.clone());
    }

    fn varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.tail.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.tail.put_u8(value as u8);
    }

    /// The inverse of [`Reader::length`].
    pub(crate) fn length(&mut self, length: Option<usize>, is_short: bool) {
        match (self.flexible, is_short) {
            (true, _) => self.varint(length.map_or(0, |length| length + 1)),
            (false, true) => self.tail.put_i16(length.map_or(-1, |length| length as i16)),
            (false, false) => self.tail.put_i32(length.map_or(-1, |length| length as i32)),
        }
    }

    /// Ends a structure with its encoded tagged fields.
    pub(crate) fn tagged_fields(&mut self, fields: &mut [(u32, Bytes)]) {
        if self.flexible {
            fields.sort_by_key(|(tag, _)| *tag);
            self.varint(fields.len());
            for (tag, value) in fields {
                self.varint(*tag as usize);
                self.varint(value.len());
                self.put(value);
            }
        }
    }

    pub(crate) fn into_pieces(mut self) -> Vec<Bytes> {
        if !self.tail.is_empty() {
            self.pieces.push(self.tail.freeze());
        }
        self.pieces
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        if self.pieces.is_empty() { self.tail.freeze() } else { self.into_pieces().concat().into() }
    }
}
