//! LEB128 integers, and byte strings with such a length.

use bytes::{BufMut, BytesMut};

use crate::Malformed;

#[inline]
pub(crate) fn put(out: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

#[inline]
pub(crate) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// Removes an integer from the front of `from`.
#[inline]
pub(crate) fn take(from: &mut &[u8]) -> Result<u64, Malformed> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *from.split_off_first().ok_or(Malformed("cut short"))?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return if shift == 63 && byte > 1 { Err(Malformed("number too large")) } else { Ok(value) };
        }
    }
    Err(Malformed("number too long"))
}

/// Removes a byte string from the front of `from`.
#[inline]
pub(crate) fn take_bytes<'a>(from: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let length = usize::try_from(take(from)?).map_err(|_| Malformed("cut short"))?;
    from.split_off(..length).ok_or(Malformed("cut short"))
}
