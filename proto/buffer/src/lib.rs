//! The output buffer of protocol encoders. Large payloads stay in their own buffers, and reach the socket by vectored
//! writes. Encoders also get their checksums here.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

/// A payload of at least this many bytes is cheaper to share than to copy.
pub const SHARE_FROM: usize = 16 << 10;

/// The CRC-32C of the bytes, for crates that the release profile does not optimize. `crc_fast` would be inlined there,
/// and be many times slower.
#[inline(never)]
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Like [`crc32c`], for the concatenated parts.
#[inline(never)]
#[must_use]
pub fn crc32c_of_parts(parts: &[Bytes]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    parts.iter().for_each(|part| digest.update(part));
    digest.finalize() as u32
}

/// The CRC-32 (as in gzip) of the concatenated parts. Like [`crc32c`], it must be compiled here, so it is not generic.
#[inline(never)]
#[must_use]
pub fn crc32(parts: &mut dyn Iterator<Item = &[u8]>) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32IsoHdlc);
    parts.for_each(|part| digest.update(part));
    digest.finalize() as u32
}

/// Bytes that wait to be written. It is a [`Buf`], so `write_buf` uses vectored writes.
#[derive(Debug, Default)]
pub struct WriteBuffer {
    /// None of these is empty.
    chunks: VecDeque<Bytes>,
    /// The number of bytes in `chunks`.
    chunked: usize,
    /// The end of the output, to which encoders append. Positions in it are valid until the next
    /// [`share`](Self::share) or [`advance`](Buf::advance).
    pub tail: BytesMut,
}

impl WriteBuffer {
    /// The number of bytes that wait to be written.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.chunked + self.tail.len()
    }

    /// Whether everything has been written.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Frees the memory if everything has been written.
    pub fn shrink(&mut self) {
        if self.is_empty() {
            *self = Self::default();
        }
    }

    /// Appends a payload without copying it.
    pub fn share(&mut self, payload: Bytes) {
        self.chunked += self.tail.len() + payload.len();
        self.chunks.extend([self.tail.split().freeze(), payload].into_iter().filter(|chunk| !chunk.is_empty()));
    }

    /// Appends a payload, and copies it only if it is smaller than [`SHARE_FROM`].
    #[inline]
    pub fn put(&mut self, payload: &Bytes) {
        if payload.len() >= SHARE_FROM { self.share(payload.clone()) } else { self.tail.extend_from_slice(payload) }
    }
}

impl Buf for WriteBuffer {
    #[inline]
    fn remaining(&self) -> usize {
        self.len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&self.tail, |chunk| chunk)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let parts = self.chunks.iter().map(|chunk| &chunk[..]).chain([&self.tail[..]]).filter(|part| !part.is_empty());
        slices.iter_mut().zip(parts).map(|(slice, part)| *slice = IoSlice::new(part)).count()
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(chunk) = self.chunks.front_mut() {
            let taken = count.min(chunk.len());
            chunk.advance(taken);
            count -= taken;
            self.chunked -= taken;
            if !chunk.is_empty() {
                return;
            }
            self.chunks.pop_front();
        }
        // Clearing lets the next output reuse the memory that is in the CPU cache.
        if count == self.tail.len() { self.tail.clear() } else { self.tail.advance(count) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_and_shared_payloads_are_written_in_order_by_writes_of_any_size() {
        let payloads = [(1, 3), (2, SHARE_FROM), (3, SHARE_FROM + 1), (4, 0), (5, SHARE_FROM - 1), (6, SHARE_FROM)];
        let payloads = payloads.map(|(byte, length)| Bytes::from(vec![byte; length]));
        for size in [1, 1000, SHARE_FROM, usize::MAX] {
            let mut buffer = WriteBuffer::default();
            let mut written = Vec::new();
            payloads.iter().for_each(|payload| buffer.put(payload));
            let mut slices = [IoSlice::new(&[]); 8];
            assert_eq!((buffer.chunks_vectored(&mut slices), slices[1].as_ptr()), (5, payloads[1].as_ptr()));
            while !buffer.is_empty() {
                let count = buffer.chunk().len().min(size);
                written.extend_from_slice(&buffer.chunk()[..count]);
                buffer.advance(count);
            }
            assert_eq!(written, payloads.concat());
        }
    }
}
