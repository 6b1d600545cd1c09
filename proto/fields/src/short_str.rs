//! [`ShortStr`]: a string of at most 255 bytes, shared with the buffer that it
//! was read from.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use thiserror::Error;

use crate::wire::WireError;

/// A short string: at most [`ShortStr::MAX`] bytes. Cloning it only increments a reference count.
/// [`ShortStr::detached`] makes a copy, for strings that outlive their read buffer.
///
/// It is UTF-8 where RabbitMQ requires that: in all methods except those with content, whose
/// exchange and routing key may have any bytes. So look up names and route by
/// [`ShortStr::as_bytes`], and use [`ShortStr::as_str`] to display them.
#[derive(Clone, Default, Eq, PartialOrd, Ord)]
pub struct ShortStr(Bytes);

/// The error for a text of more than [`ShortStr::MAX`] bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{0} bytes exceed the short string limit of 255")]
pub struct TooLong(pub usize);

impl ShortStr {
    /// The maximum length in bytes.
    pub const MAX: usize = 255;

    /// The empty string.
    pub const EMPTY: ShortStr = ShortStr(Bytes::new());

    /// Wraps a literal. Use it in a `const`, where a text that is too long does not
    /// compile.
    ///
    /// # Panics
    /// Outside of a `const`, if `text` is longer than [`ShortStr::MAX`].
    pub const fn from_static(text: &'static str) -> Self {
        assert!(text.len() <= Self::MAX);
        ShortStr(Bytes::from_static(text.as_bytes()))
    }

    /// Wraps decoded bytes, which their length prefix limits to 255.
    #[inline]
    pub(crate) fn from_wire(bytes: Bytes) -> Self {
        ShortStr(bytes)
    }

    /// Like [`Self::from_wire`], but the bytes must be UTF-8.
    #[inline]
    pub(crate) fn from_utf8(bytes: Bytes) -> Result<Self, WireError> {
        match std::str::from_utf8(&bytes) {
            Ok(_) => Ok(ShortStr(bytes)),
            Err(_) => Err(WireError::Utf8),
        }
    }

    /// The text, up to the first byte that is not UTF-8.
    #[inline]
    pub fn as_str(&self) -> &str {
        self.0.utf8_chunks().next().map_or("", |chunk| chunk.valid())
    }

    /// The bytes, which hot paths hash and compare.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bytes, shared with the read buffer.
    #[inline]
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// A copy that does not keep the read buffer alive.
    pub fn detached(&self) -> Self {
        ShortStr(Bytes::copy_from_slice(&self.0))
    }

    /// Length in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The longest prefix of `text` that fits, as for reply texts.
    pub fn truncated(text: &str) -> Self {
        let mut end = text.len().min(Self::MAX);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        ShortStr(Bytes::copy_from_slice(text.as_bytes().get(..end).unwrap_or_default()))
    }
}

impl TryFrom<&str> for ShortStr {
    type Error = TooLong;

    fn try_from(text: &str) -> Result<Self, TooLong> {
        if text.len() > Self::MAX {
            return Err(TooLong(text.len()));
        }
        Ok(ShortStr(Bytes::copy_from_slice(text.as_bytes())))
    }
}

impl TryFrom<String> for ShortStr {
    type Error = TooLong;

    fn try_from(text: String) -> Result<Self, TooLong> {
        if text.len() > Self::MAX {
            return Err(TooLong(text.len()));
        }
        Ok(ShortStr(Bytes::from(text)))
    }
}

impl TryFrom<Bytes> for ShortStr {
    type Error = WireError;

    fn try_from(bytes: Bytes) -> Result<Self, WireError> {
        if bytes.len() > Self::MAX {
            return Err(WireError::Truncated);
        }
        ShortStr::from_utf8(bytes)
    }
}

impl Hash for ShortStr {
    // The same hash as that of `[u8]`, so that maps can be searched by bytes.
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl Borrow<[u8]> for ShortStr {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl AsRef<str> for ShortStr {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq for ShortStr {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        // glibc's `memcmp` takes hundreds of cycles for the dangling pointer of an empty string, such as the name
        // of the default exchange.
        self.0.len() == other.0.len() && (self.0.is_empty() || self.0 == other.0)
    }
}

impl PartialEq<str> for ShortStr {
    fn eq(&self, other: &str) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl PartialEq<&str> for ShortStr {
    fn eq(&self, other: &&str) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl fmt::Display for ShortStr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ShortStr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}
