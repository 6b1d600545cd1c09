//! The buffers of a socket.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite};
use warren_client_layer::net::ReadHalf;
use warren_kafka::frame;

use crate::error::Fault;

/// The bounds of the space that is reserved for a read, in bytes. It follows the size of the previous read.
const MIN_READ: usize = 4 << 10;
const MAX_READ: usize = 256 << 10;
/// Memory for a frame up to this size is reserved in one step. Beyond it, memory grows with the bytes that have arrived.
const TRUSTED_LENGTH: usize = 2 << 20;
const MAX_SLICES: usize = 256;

/// The requests that have been read. Record batches remain slices of its buffer until they are stored.
pub(super) struct Input {
    pub(super) reader: Box<dyn ReadHalf>,
    pub(super) buffer: BytesMut,
    last_read: usize,
}

impl Input {
    pub(super) fn new(reader: Box<dyn ReadHalf>) -> Self {
        Self { reader, buffer: BytesMut::new(), last_read: 0 }
    }

    /// The number of bytes that the first frame lacks; `None` if its length is not known yet.
    fn missing(&self) -> Option<usize> {
        let length = frame::length(&self.buffer, usize::MAX).unwrap_or(Some(0))?;
        Some((frame::PREFIX + length).saturating_sub(self.buffer.len()))
    }

    /// Whether the first frame is complete, or too large to be waited for.
    pub(super) fn has_frame(&self, limit: usize) -> bool {
        frame::length(&self.buffer, limit).is_err() || self.missing() == Some(0)
    }

    /// Reads once, and returns the number of bytes. Cancel safe.
    pub(super) async fn read(&mut self) -> Result<usize, Fault> {
        let needed = self.missing().unwrap_or(frame::PREFIX).clamp(1, TRUSTED_LENGTH.max(self.buffer.len()));
        let spare = self.buffer.capacity() - self.buffer.len();
        // Growing copies the incomplete frame, so a large frame first uses up the space that it has.
        if spare == 0 || (spare < needed && self.buffer.len() < TRUSTED_LENGTH) {
            self.buffer.reserve(needed + (2 * self.last_read).clamp(MIN_READ, MAX_READ));
        }
        self.last_read = self.reader.read_buf(&mut self.buffer).await?;
        if self.last_read == 0 { Err(Fault::Disconnected) } else { Ok(self.last_read) }
    }

    /// Frees the buffer if it is empty.
    pub(super) fn shrink(&mut self) {
        if self.buffer.is_empty() {
            (self.buffer, self.last_read) = (BytesMut::new(), 0);
        }
    }
}

/// The responses that wait to be written. Fetched batches are written from the log's own buffers.
pub(super) struct Output {
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    pieces: VecDeque<Bytes>,
    size: usize,
    /// TLS may hold back written bytes until a flush.
    is_flushed: bool,
}

impl Output {
    pub(super) fn new(writer: Box<dyn AsyncWrite + Send + Unpin>) -> Self {
        Self { writer, pieces: VecDeque::new(), size: 0, is_flushed: true }
    }

    pub(super) fn push(&mut self, pieces: Vec<Bytes>) {
        self.size += pieces.iter().map(Bytes::len).sum::<usize>();
        self.is_flushed &= self.size == 0;
        self.pieces.extend(pieces.into_iter().filter(|piece| !piece.is_empty()));
    }

    /// The number of unwritten bytes.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    /// Writes or flushes once, and returns the number of bytes. Cancel safe.
    pub(super) async fn write(&mut self) -> io::Result<usize> {
        std::future::poll_fn(|cx| {
            let writer = Pin::new(&mut self.writer);
            if self.pieces.is_empty() {
                ready!(writer.poll_flush(cx))?;
                self.is_flushed = true;
                return Poll::Ready(Ok(0));
            }
            let slices: Vec<_> = self.pieces.iter().take(MAX_SLICES).map(|piece| IoSlice::new(piece)).collect();
            let written = ready!(writer.poll_write_vectored(cx, &slices))?;
            self.advance(written);
            Poll::Ready(if written == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(written) })
        })
        .await
    }

    fn advance(&mut self, mut written: usize) {
        self.size -= written;
        while let Some(piece) = self.pieces.front_mut() {
            if written < piece.len() {
                return piece.advance(written);
            }
            written -= piece.len();
            self.pieces.pop_front();
        }
    }

    /// Writes everything.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        while !self.is_flushed {
            self.write().await?;
        }
        Ok(())
    }
}
