//! The broker's mark: an unused bit of the property flags. The broker sets it on messages with headers that
//! it has authorized or hides from clients, so other messages cost a one-byte check. Clients neither see nor
//! set it.

use bytes::{Bytes, BytesMut};

/// The bit, in the second byte of the flags.
const MARK: u8 = 2;

/// These properties with the mark.
#[must_use]
pub fn set(properties: &Bytes) -> Bytes {
    let mut marked = BytesMut::from(&properties[..]);
    if let Some(flags) = marked.get_mut(1) {
        *flags |= MARK;
    }
    marked.freeze()
}

/// Whether these properties have the mark.
#[inline]
#[must_use]
pub fn is_set(properties: &[u8]) -> bool {
    properties.get(1).is_some_and(|flags| flags & MARK != 0)
}

/// Gives changed properties the mark if the original ones had it.
pub(crate) fn carry_over(original: &[u8], changed: Bytes) -> Bytes {
    if is_set(original) { set(&changed) } else { changed }
}
