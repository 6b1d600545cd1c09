//! Splits a byte stream into frames.

use bytes::{Buf, Bytes, BytesMut};

/// The length of a frame's size field.
const SIZE: usize = 4;
/// The bounds of the space for one read. It grows while the client keeps sending.
const MIN_READ: usize = 1024;
const MAX_READ: usize = 256 * 1024;

/// A frame exceeds the negotiated maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("frame of {size} bytes exceeds the maximum of {max} bytes")]
pub struct FrameTooLarge {
    /// The size that the frame claims.
    pub size: u32,
    /// The limit.
    pub max: u32,
}

/// A connection's read buffer. Read into [`FrameReader::buffer`], then take frames until there are none.
#[derive(Debug)]
pub struct FrameReader {
    buffer: BytesMut,
    frame_max: u32,
    read_size: usize,
}

impl FrameReader {
    /// Creates a reader that rejects frames of more than `frame_max` bytes, not counting their size field.
    #[must_use]
    pub fn new(frame_max: u32) -> Self {
        Self { buffer: BytesMut::new(), frame_max, read_size: 0 }
    }

    /// Changes the limit from the next frame on.
    pub fn set_frame_max(&mut self, frame_max: u32) {
        self.frame_max = frame_max;
    }

    /// The buffer as it is, for a caller that manages its capacity. The caller may only append to its contents.
    #[inline]
    pub fn unread(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// The buffer to read into, with space for a read.
    pub fn buffer(&mut self) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() <= self.read_size / 4 {
            self.read_size = (self.read_size * 4).clamp(MIN_READ, MAX_READ);
            self.buffer.reserve(self.read_size);
        }
        &mut self.buffer
    }

    /// The number of bytes that were read and not yet returned as frames.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
            self.read_size = 0;
        }
    }

    /// The next frame without its size field; `None` if it is incomplete.
    ///
    /// # Errors
    /// The frame is too large. This is reported as soon as its size has arrived.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameTooLarge> {
        let Some(size) = self.buffer.first_chunk().copied().map(u32::from_be_bytes) else { return Ok(None) };
        if size > self.frame_max {
            return Err(FrameTooLarge { size, max: self.frame_max });
        }
        if self.buffer.len() - SIZE < size as usize {
            return Ok(None);
        }
        self.buffer.advance(SIZE);
        Ok(Some(self.buffer.split_to(size as usize).freeze()))
    }
}
