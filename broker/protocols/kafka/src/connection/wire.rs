//! A connection's buffers.

use bytes::{Buf, Bytes, BytesMut};
use warren_buffer::WriteBuffer;
use warren_client_layer::driver::Buffers;
use warren_kafka::frame;

/// The bounds of the space that is reserved for a read, in bytes. It follows the size of the previous read.
const MIN_READ: usize = 4 << 10;
const MAX_READ: usize = 256 << 10;
/// Memory for a frame up to this size is reserved in one step. Beyond it, memory grows with the bytes that have arrived.
const TRUSTED_LENGTH: usize = 2 << 20;

#[derive(Default)]
pub(crate) struct Wire {
    /// The requests that have been read. Record batches remain slices of this buffer until they are stored.
    pub(super) requests: BytesMut,
    /// The size of the previous read, in bytes.
    pub(super) last_read: usize,
    /// The responses that wait to be written. Fetched batches are written from the log's own buffers.
    responses: WriteBuffer,
}

impl Buffers for Wire {
    fn input(&mut self) -> &mut BytesMut {
        let length = self.requests.len();
        let needed = self.missing().unwrap_or(frame::PREFIX).clamp(1, TRUSTED_LENGTH.max(length));
        let spare = self.requests.capacity() - length;
        // Growing copies the incomplete frame, so a large frame first uses up the space that it has.
        if spare == 0 || (spare < needed && length < TRUSTED_LENGTH) {
            self.requests.reserve(needed + (2 * self.last_read).clamp(MIN_READ, MAX_READ));
        }
        &mut self.requests
    }

    fn unread(&mut self) -> &mut BytesMut {
        &mut self.requests
    }

    fn shrink_output(&mut self) {
        self.responses.shrink();
    }

    fn output(&mut self) -> &mut impl Buf {
        &mut self.responses
    }
}

impl Wire {
    /// The number of bytes that the first frame lacks; `None` if its length is not known yet.
    fn missing(&self) -> Option<usize> {
        let length = frame::length(&self.requests, usize::MAX).unwrap_or(Some(0))?;
        Some((frame::PREFIX + length).saturating_sub(self.requests.len()))
    }

    /// Whether the first frame is complete, or too large to be waited for.
    pub(super) fn has_frame(&self, limit: usize) -> bool {
        frame::length(&self.requests, limit).is_err() || self.missing() == Some(0)
    }

    /// Adds the pieces of responses to the output, without copying them.
    pub(super) fn send(&mut self, pieces: Vec<Bytes>) {
        pieces.into_iter().for_each(|piece| self.responses.share(piece));
    }

    /// Frees the buffers that are empty.
    pub(super) fn shrink(&mut self) {
        self.responses.shrink();
        if self.requests.is_empty() {
            self.requests = BytesMut::new();
            self.last_read = 0;
        }
    }
}
