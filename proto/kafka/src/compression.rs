//! The compression codecs of record batches, with a limit on the decompressed size.

use std::io::{self, Cursor, Read, Write};

use bytes::Bytes;

/// A compression codec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    #[default]
    None = 0,
    /// Gzip.
    Gzip = 1,
    /// Snappy: a raw block, the framing of Java's xerial library, or the standard framing.
    Snappy = 2,
    /// LZ4 frames.
    Lz4 = 3,
    /// Zstandard.
    Zstd = 4,
}

/// Why data cannot be decompressed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecompressError {
    /// The result would exceed this many bytes.
    #[error("the decompressed data exceeds the limit of {0} bytes")]
    TooLarge(usize),
    /// The codec rejected the data.
    #[error("invalid {0:?} data: {1}")]
    Corrupt(Compression, String),
}

/// The level of gzip and zstd for batches that the broker rewrites on its own account.
pub(crate) const FAST_LEVEL: i32 = 1;

/// The xerial header consists of these bytes and two 32-bit versions.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const FRAMED_SNAPPY_MAGIC: &[u8] = b"\xff\x06\0\0sNaPpY";

/// The decompressed size up to which this many compressed bytes are cheap to unpack: 64 times as many, and at most 2 MiB.
#[must_use]
pub fn small_size(compressed: usize) -> usize {
    compressed.saturating_mul(64).min(2 << 20)
}

impl Compression {
    /// All codecs, in the order of their codes.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// The codec with this code in a batch's attributes.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.get(usize::from(code)).copied()
    }

    /// Decompresses `data` into at most `limit` bytes.
    ///
    /// # Errors
    /// The data is corrupt, or its content exceeds the limit.
    pub fn decompress(self, data: &[u8], limit: usize) -> Result<Vec<u8>, DecompressError> {
        let mut out = Vec::new();
        let mut drain = |reader: &mut dyn Read| {
            reader.take((limit as u64).saturating_add(1)).read_to_end(&mut out).map(|length| length <= limit)
        };
        let fits = match self {
            Self::None => drain(&mut &*data),
            Self::Gzip => drain(&mut flate2::bufread::MultiGzDecoder::new(data)),
            Self::Snappy if data.starts_with(FRAMED_SNAPPY_MAGIC) => drain(&mut snap::read::FrameDecoder::new(data)),
            Self::Snappy if data.starts_with(XERIAL_MAGIC) => xerial(data, limit, &mut out),
            Self::Snappy => snappy_block(data, limit, &mut out),
            Self::Lz4 => drain(&mut lz4_flex::frame::FrameDecoder::new(data)),
            // The library limits the window to 128 MiB, and touches only as much of it as the output needs.
            Self::Zstd => zstd::Decoder::with_buffer(data).and_then(|mut decoder| drain(&mut decoder)),
        };
        match fits {
            Ok(true) => Ok(out),
            Ok(false) => Err(DecompressError::TooLarge(limit)),
            Err(error) => Err(DecompressError::Corrupt(self, error.to_string())),
        }
    }

    /// Decompresses `data` as it is read, and ends after `limit` bytes. Snappy has no incremental decoder for its blocks,
    /// but expands at most 22 times.
    ///
    /// # Errors
    /// As [`Self::decompress`]. Most errors are only found by reading.
    pub fn reader(self, data: Bytes, limit: usize) -> Result<impl Read + Send + Sync + use<>, DecompressError> {
        let reader: Box<dyn Read + Send + Sync> = match self {
            Self::None => Box::new(Cursor::new(data)),
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(Cursor::new(data))),
            Self::Snappy => Box::new(Cursor::new(self.decompress(&data, limit)?)),
            Self::Lz4 => Box::new(lz4_flex::frame::FrameDecoder::new(Cursor::new(data))),
            Self::Zstd => Box::new(
                zstd::Decoder::with_buffer(Cursor::new(data))
                    .map_err(|error| DecompressError::Corrupt(self, error.to_string()))?,
            ),
        };
        Ok(reader.take(limit as u64))
    }

    /// Compresses `data` quickly, in a form that all Kafka clients read.
    ///
    /// # Errors
    /// The codec failed, for example because the data is too large for it.
    pub fn compress(self, data: &[u8]) -> io::Result<Vec<u8>> {
        self.compress_at(data, FAST_LEVEL)
    }

    /// Like [`Self::compress`], at a level of gzip or zstd. A negative level of gzip selects its default.
    pub(crate) fn compress_at(self, data: &[u8], level: i32) -> io::Result<Vec<u8>> {
        match self {
            Self::None => Ok(data.to_vec()),
            Self::Gzip => {
                let level = u32::try_from(level).map(|level| flate2::Compression::new(level.min(9)));
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level.unwrap_or_default());
                encoder.write_all(data)?;
                encoder.finish()
            }
            Self::Snappy => Ok(snap::raw::Encoder::new().compress_vec(data)?),
            Self::Lz4 => {
                let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
                encoder.write_all(data)?;
                Ok(encoder.finish()?)
            }
            Self::Zstd => zstd::bulk::compress(data, level),
        }
    }
}

/// Appends a raw block to `out`. Returns false if `out` would exceed the limit.
fn snappy_block(block: &[u8], limit: usize, out: &mut Vec<u8>) -> io::Result<bool> {
    let start = out.len();
    let length = snap::raw::decompress_len(block)?;
    if length > limit - start {
        return Ok(false);
    }
    // No element of a block expands more than 22 times, so a larger claim needs no allocation to be refuted.
    if length / 32 > block.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    out.resize(start + length, 0);
    snap::raw::Decoder::new().decompress(block, &mut out[start..])?;
    Ok(true)
}

/// Reads raw blocks with 32-bit lengths.
fn xerial(data: &[u8], limit: usize, out: &mut Vec<u8>) -> io::Result<bool> {
    let mut rest = data.get(XERIAL_MAGIC.len() + 8..).ok_or(io::ErrorKind::UnexpectedEof)?;
    while !rest.is_empty() {
        let (length, after) = rest.split_first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
        let block;
        (block, rest) =
            after.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or(io::ErrorKind::UnexpectedEof)?;
        if !snappy_block(block, limit, out)? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_codec_and_framing_stops_at_the_limit() {
        let data = vec![7; 100_000];
        let mut all = Compression::ALL.map(|codec| (codec, codec.compress(&data).unwrap())).to_vec();
        let half = Compression::Snappy.compress(&data[..50_000]).unwrap();
        let block = [&(half.len() as u32).to_be_bytes(), &half[..]].concat();
        all.push((Compression::Snappy, [XERIAL_MAGIC, &[0, 0, 0, 1, 0, 0, 0, 1], &block, &block].concat()));
        let mut framed = snap::write::FrameEncoder::new(Vec::new());
        framed.write_all(&data).unwrap();
        all.push((Compression::Snappy, framed.into_inner().unwrap()));
        for (codec, compressed) in all {
            assert!(codec.decompress(&compressed, data.len()).unwrap() == data, "{codec:?}");
            assert_eq!(codec.decompress(&compressed, data.len() - 1), Err(DecompressError::TooLarge(data.len() - 1)));
            let truncated = codec.decompress(&compressed[..compressed.len() / 2], data.len());
            assert!(!truncated.is_ok_and(|result| result == data), "{codec:?}");
        }
    }
}
