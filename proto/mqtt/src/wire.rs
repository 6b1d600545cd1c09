//! MQTT's data types: integers, variable byte integers, binary data and strings.

use bytes::BufMut;

use crate::error::Problem::{self, Malformed};
use crate::error::ensure;

/// The largest variable byte integer.
const MAX_VARINT: usize = (1 << 28) - 1;
/// The size of the largest packet that MQTT can encode, in bytes.
pub const MAX_PACKET_SIZE: usize = 5 + MAX_VARINT;

const TRUNCATED: Problem = Malformed("a field extends beyond the end");

/// The unread part of a packet.
#[derive(Clone, Debug)]
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], Problem> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(taken)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Problem> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(*taken)
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Result<u8, Problem> {
        self.array().map(u8::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u16(&mut self) -> Result<u16, Problem> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Problem> {
        self.array().map(u32::from_be_bytes)
    }

    #[inline]
    pub(crate) fn varint(&mut self) -> Result<u32, Problem> {
        let (value, size) = varint(self.0, true)?.ok_or(TRUNCATED)?;
        self.0 = &self.0[size..];
        Ok(value)
    }

    #[inline]
    pub(crate) fn binary(&mut self) -> Result<&'a [u8], Problem> {
        let len = self.u16()?;
        self.take(len.into())
    }

    #[inline]
    pub(crate) fn string(&mut self) -> Result<&'a str, Problem> {
        let bytes = self.binary()?;
        ensure(!bytes.contains(&0), Malformed("a string contains U+0000"))?;
        str::from_utf8(bytes).map_err(|_| Malformed("a string is not valid UTF-8"))
    }
}

/// The variable byte integer at the start of `bytes` and its size, or `None` if it is incomplete. Only MQTT 5 requires
/// the shortest encoding.
#[inline]
pub(crate) fn varint(bytes: &[u8], must_be_minimal: bool) -> Result<Option<(u32, usize)>, Problem> {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(4).enumerate() {
        value |= u32::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            let is_padded = index > 0 && *byte == 0;
            ensure(!(is_padded && must_be_minimal), Malformed("a variable byte integer is longer than necessary"))?;
            return Ok(Some((value, index + 1)));
        }
    }
    ensure(bytes.len() < 4, Malformed("a variable byte integer has more than four bytes"))?;
    Ok(None)
}

#[inline]
pub(crate) fn varint_size(value: usize) -> usize {
    1 + usize::from(value >= 1 << 7) + usize::from(value >= 1 << 14) + usize::from(value >= 1 << 21)
}

#[inline]
pub(crate) fn put_varint(out: &mut impl BufMut, value: usize) {
    let mut rest = value.min(MAX_VARINT);
    while rest >= 0x80 {
        out.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.put_u8(rest as u8);
}

/// The part of `bytes` that a two-byte length can describe.
#[inline]
pub(crate) fn clamp(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(u16::MAX.into())]
}

#[inline]
pub(crate) fn put_binary(out: &mut impl BufMut, bytes: &[u8]) {
    let bytes = clamp(bytes);
    out.put_u16(bytes.len() as u16);
    out.put_slice(bytes);
}

/// Truncates `text` at U+0000 or at 65,535 bytes, because the receiver would have to close the connection otherwise.
pub(crate) fn put_string(out: &mut impl BufMut, text: &str) {
    let end = text.floor_char_boundary(text.find('\0').unwrap_or(text.len()).min(u16::MAX.into()));
    put_binary(out, &text.as_bytes()[..end]);
}
