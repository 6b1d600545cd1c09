//! The protocol's primitive types.

/// The maximum number of items in an array other than that of a publish. It bounds the memory of a decoded frame.
const MAX_ITEMS: usize = 16_384;

/// A malformed frame or entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem} at byte {position}")]
pub struct DecodeError {
    /// The position in the frame, not counting the size field.
    pub position: usize,
    /// The cause.
    pub problem: Problem,
}

/// The cause of a [`DecodeError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum Problem {
    #[error("unexpected end of data")]
    Truncated,
    #[error("unexpected trailing data")]
    Trailing,
    #[error("unknown command {key:#06x} version {version}")]
    UnknownCommand { key: u16, version: u16 },
    #[error("invalid UTF-8")]
    Utf8,
    #[error("array of {0} items exceeds the limit of {MAX_ITEMS}")]
    TooManyItems(usize),
    #[error("unknown offset type {0}")]
    OffsetType(u16),
}

/// Reads big-endian values from a slice.
#[derive(Clone, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    size: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, size: bytes.len() }
    }

    #[inline]
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn error(&self, problem: Problem) -> DecodeError {
        DecodeError { position: self.size - self.rest.len(), problem }
    }

    #[inline]
    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or_else(|| self.error(Problem::Truncated))?;
        self.rest = rest;
        Ok(taken)
    }

    #[inline]
    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or_else(|| self.error(Problem::Truncated))?;
        self.rest = rest;
        Ok(*taken)
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.fixed().map(u8::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.fixed().map(u16::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.fixed().map(u32::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.fixed().map(u64::from_be_bytes)
    }

    /// The bytes of a string. Null reads as empty.
    #[inline]
    pub(crate) fn raw_string(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.u16()?.cast_signed();
        self.take(usize::try_from(length).unwrap_or(0))
    }

    pub(crate) fn string(&mut self) -> Result<String, DecodeError> {
        let bytes = self.raw_string()?;
        std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| self.error(Problem::Utf8))
    }

    /// A byte array. Null reads as empty.
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.u32()?.cast_signed();
        self.take(usize::try_from(length).unwrap_or(0))
    }

    pub(crate) fn array<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.u32()? as usize;
        if count > MAX_ITEMS {
            return Err(self.error(Problem::TooManyItems(count)));
        }
        (0..count).map(|_| item(self)).collect()
    }
}
