//! Encodes frames into a buffer for vectored writes.

use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};
use warren_buffer::{SHARE_FROM, WriteBuffer};

use crate::reader::{AMQP_FRAME, HEADER, SASL_FRAME};
use crate::{Composite, Encode, MIN_MAX_FRAME_SIZE};

/// The size of a frame header and a transfer as [`FrameWriter::transfer`] encodes them.
const TRANSFER: usize = HEADER + 25;

/// A delivery to be sent. Its tag is its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The sender's number for the session.
    pub channel: u16,
    /// The sender's number for the link.
    pub handle: u32,
    /// The delivery's number in its session.
    pub delivery_id: u32,
    /// Whether the sender expects no outcome.
    pub settled: bool,
}

/// Frames that wait to be written. It is a [`Buf`], so `write_buf` uses vectored writes.
#[derive(Debug)]
pub struct FrameWriter {
    buffer: WriteBuffer,
    max_frame_size: usize,
}

impl Default for FrameWriter {
    fn default() -> Self {
        Self { buffer: WriteBuffer::default(), max_frame_size: MIN_MAX_FRAME_SIZE as usize }
    }
}

impl FrameWriter {
    /// Sets the size in bytes at which messages are split into frames. It is at least [`MIN_MAX_FRAME_SIZE`].
    pub fn set_max_frame_size(&mut self, max_frame_size: u32) {
        self.max_frame_size = max_frame_size.max(MIN_MAX_FRAME_SIZE) as usize;
    }

    /// The bytes of a delivery that fit into one frame.
    #[inline]
    #[must_use]
    pub fn max_payload(&self) -> usize {
        self.max_frame_size - TRANSFER
    }

    /// The number of bytes that wait to be written.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Whether everything has been written.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        self.buffer.shrink();
    }

    /// Adds a protocol header.
    pub fn protocol_header(&mut self, header: [u8; 8]) {
        self.buffer.tail.extend_from_slice(&header);
    }

    /// Adds an empty frame.
    pub fn heartbeat(&mut self) {
        self.put_frame(AMQP_FRAME, 0, |_| {});
    }

    /// Adds a frame of the SASL layer.
    pub fn sasl(&mut self, body: &impl Composite) {
        self.put_frame(SASL_FRAME, 0, |out| body.encode(out));
    }

    /// Adds a performative without a payload.
    pub fn frame(&mut self, channel: u16, performative: &impl Composite) {
        self.frame_with(channel, performative, &[]);
    }

    /// Adds a performative and a payload as one frame, whatever its size.
    pub fn frame_with(&mut self, channel: u16, performative: &dyn Encode, payload: &[u8]) {
        self.put_frame(AMQP_FRAME, channel, |out| {
            performative.encode(out);
            out.extend_from_slice(payload);
        });
    }

    /// Adds the next frame of a delivery, whose remaining bytes are `head` followed by `rest`, and removes the frame's
    /// payload from them. Returns whether the delivery is complete. Each call uses one unit of the session's window.
    #[inline]
    pub fn transfer(&mut self, delivery: Outgoing, head: &mut &[u8], rest: &mut Bytes) -> bool {
        let room = self.max_payload();
        let of_head = head.len().min(room);
        let of_rest = rest.len().min(room - of_head);
        let is_last = of_head + of_rest == head.len() + rest.len();
        let flag = |is_set| if is_set { 0x41 } else { 0x42 };
        let mut frame: [u8; TRANSFER] = *b"size\x02\0ch\0\x53\x14\xc0\x14\x06\x70hand\x70d-id\xa0\x04dtag\x43sm";
        frame[..4].copy_from_slice(&((TRANSFER + of_head + of_rest) as u32).to_be_bytes());
        frame[6..8].copy_from_slice(&delivery.channel.to_be_bytes());
        frame[15..19].copy_from_slice(&delivery.handle.to_be_bytes());
        frame[20..24].copy_from_slice(&delivery.delivery_id.to_be_bytes());
        frame[26..30].copy_from_slice(&delivery.delivery_id.to_be_bytes());
        frame[31..].copy_from_slice(&[flag(delivery.settled), flag(!is_last)]);
        self.buffer.tail.extend_from_slice(&frame);
        self.buffer.tail.extend_from_slice(&head[..of_head]);
        *head = &head[of_head..];
        if of_rest >= SHARE_FROM {
            self.buffer.share(rest.split_to(of_rest));
        } else {
            self.buffer.tail.extend_from_slice(&rest[..of_rest]);
            rest.advance(of_rest);
        }
        is_last
    }

    fn put_frame(&mut self, kind: u8, channel: u16, body: impl FnOnce(&mut BytesMut)) {
        let start = self.buffer.tail.len();
        let [high, low] = channel.to_be_bytes();
        self.buffer.tail.extend_from_slice(&[0, 0, 0, 0, 2, kind, high, low]);
        body(&mut self.buffer.tail);
        let size = (self.buffer.tail.len() - start) as u32;
        self.buffer.tail[start..start + 4].copy_from_slice(&size.to_be_bytes());
    }
}

impl Buf for FrameWriter {
    fn remaining(&self) -> usize {
        self.buffer.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.buffer.chunk()
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.buffer.chunks_vectored(slices)
    }

    fn advance(&mut self, count: usize) {
        self.buffer.advance(count);
    }
}
