//! Decodes frames. [`FrameReader`] owns a connection's read buffer, and frames are slices of it.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use crate::error::{ErrorKind, FrameError};
use crate::generated::{FRAME_BODY, FRAME_END, FRAME_HEADER, FRAME_HEARTBEAT, FRAME_METHOD, Method, basic};
use crate::method::{Arguments, MethodId};
use crate::properties::{BASIC, ContentHeader};
use crate::wire::Cursor;

/// Bytes of a frame besides the payload: type, channel and length before it, [`FRAME_END`] after
/// it.
pub const FRAME_OVERHEAD: usize = FRAME_HEAD + 1;
const FRAME_HEAD: usize = 7;

/// The first bytes that a client sends, and a broker's answer to any others.
pub const PROTOCOL_HEADER: [u8; 8] = *b"AMQP\x00\x00\x09\x01";

/// The header of AMQP 0-9, which some clients of AMQP 0-9-1 send too.
const PROTOCOL_HEADER_0_9: [u8; 8] = *b"AMQP\x01\x01\x00\x09";

/// Another header that some clients of AMQP 0-9-1 send.
const PROTOCOL_HEADER_1_1: [u8; 8] = *b"AMQP\x01\x01\x09\x01";

/// The peer does not speak AMQP 0-9-1: answer [`PROTOCOL_HEADER`] and close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a protocol header of AMQP 0-9-1")]
pub struct BadProtocolHeader;

/// Removes the protocol header from `input`; `None` if more bytes are needed.
///
/// # Errors
/// If `input` cannot be the beginning of an accepted header, even if it is incomplete.
pub fn decode_protocol_header(input: &mut BytesMut) -> Result<Option<()>, BadProtocolHeader> {
    let seen = input.get(..PROTOCOL_HEADER.len()).unwrap_or(input);
    let known = [PROTOCOL_HEADER, PROTOCOL_HEADER_0_9, PROTOCOL_HEADER_1_1];
    if !known.iter().any(|header| header.starts_with(seen)) {
        return Err(BadProtocolHeader);
    }
    if seen.len() < PROTOCOL_HEADER.len() {
        return Ok(None);
    }
    input.advance(PROTOCOL_HEADER.len());
    Ok(Some(()))
}

/// A frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The channel; 0 is the connection itself.
    pub channel: u16,
    /// The frame's content.
    pub payload: Payload,
}

/// The content of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// A method.
    Method(Method),
    /// A content header.
    Header(ContentHeader),
    /// A part of a body.
    Body(Bytes),
    /// Nothing; the frame only shows that the peer is alive.
    Heartbeat,
}

/// `basic.publish` with its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WholePublish {
    /// The method, with exchange and routing key.
    pub method: basic::Publish,
    /// Property flags and list as received.
    pub properties: Bytes,
    /// The complete body.
    pub body: Bytes,
}

impl WholePublish {
    /// The three frames that [`FrameReader::next_publish`] has combined.
    pub fn into_payloads(self) -> [Payload; 3] {
        let Self { method, properties, body } = self;
        let header = ContentHeader { class: BASIC, body_size: body.len() as u64, properties };
        [Payload::Method(method.into()), Payload::Header(header), Payload::Body(body)]
    }
}

/// Removes the first frame from `input`; `None` if more bytes are needed.
///
/// # Errors
/// See [`FrameError`]. A frame that is too long is rejected before its bytes have arrived.
pub fn decode_frame(input: &mut BytesMut, frame_max: u32) -> Result<Option<Frame>, FrameError> {
    let Some(size) = complete(input, frame_max)? else {
        return Ok(None);
    };
    let frame = input.split_to(size).freeze();
    decode(&frame, 0..size).map(Some)
}

/// The size of the first frame in `input`, if the frame is complete.
fn complete(input: &[u8], frame_max: u32) -> Result<Option<usize>, FrameError> {
    if let Some(&kind) = input.first()
        && !is_frame_type(kind)
    {
        // Reported immediately, and for no channel, since a whole frame may never follow.
        return Err(FrameError { channel: 0, kind: ErrorKind::UnknownType(kind) });
    }
    let Some(&[_, channel_high, channel_low, a, b, c, d]) = input.first_chunk::<FRAME_HEAD>() else {
        return Ok(None);
    };
    let channel = u16::from_be_bytes([channel_high, channel_low]);
    let size = u64::from(u32::from_be_bytes([a, b, c, d])) + FRAME_OVERHEAD as u64;
    if size > u64::from(frame_max) {
        return Err(FrameError { channel, kind: ErrorKind::TooLarge { size, max: frame_max } });
    }
    let Ok(size) = usize::try_from(size) else {
        return Ok(None);
    };
    match input.get(size - 1) {
        None => Ok(None),
        Some(&FRAME_END) => Ok(Some(size)),
        Some(&end) => Err(FrameError { channel, kind: ErrorKind::End(end) }),
    }
}

fn is_frame_type(kind: u8) -> bool {
    matches!(kind, FRAME_METHOD | FRAME_HEADER | FRAME_BODY | FRAME_HEARTBEAT)
}

/// Decodes the frame at `part` of `source`, whose size and end [`complete`] has checked.
#[inline]
fn decode(source: &Bytes, part: Range<usize>) -> Result<Frame, FrameError> {
    let mut from = Cursor::within(source, part.start..part.end.saturating_sub(1));
    let (Ok(kind), Ok(channel), Ok(_size)) = (from.u8(), from.u16(), from.u32()) else {
        return Err(FrameError { channel: 0, kind: ErrorKind::UnknownType(0) });
    };
    let payload = match kind {
        FRAME_METHOD => Method::read(&mut from).map(Payload::Method),
        FRAME_HEADER => ContentHeader::read(&mut from).map(Payload::Header).map_err(ErrorKind::Header),
        FRAME_BODY => Ok(Payload::Body(from.rest())),
        FRAME_HEARTBEAT if from.remaining() == 0 => Ok(Payload::Heartbeat),
        FRAME_HEARTBEAT => Err(ErrorKind::Heartbeat),
        _ => Err(ErrorKind::UnknownType(kind)),
    };
    match payload {
        Ok(payload) => Ok(Frame { channel, payload }),
        Err(kind) => Err(FrameError { channel, kind }),
    }
}

/// A connection's read buffer and the frames in it.
///
/// Read into [`FrameReader::buffer`], then take frames until there are none. All complete frames
/// of one read become one shared buffer, and the frames are slices of it.
#[derive(Debug)]
pub struct FrameReader {
    buffer: BytesMut,
    /// Complete frames. Those before `at` have been returned.
    whole: Bytes,
    at: usize,
    frame_max: u32,
    /// The capacity that was reserved last; 0 initially, and after the buffer was freed.
    reserved: usize,
    /// The size of the largest frame since capacity was last reserved.
    largest: usize,
}

/// The capacity of the first read buffer. Each further buffer is eight times larger, up to the maximum.
const MIN_CAPACITY: usize = 512;
const MAX_CAPACITY: usize = 64 * 1024;
/// After a large frame, a buffer has the capacity for this many frames of that size. The incomplete frame at the end of a buffer is
/// copied to the next one.
const LARGE_FRAMES: usize = 4;
const MAX_CAPACITY_FOR_LARGE: usize = 512 * 1024;

impl FrameReader {
    /// Frames of more than `frame_max` bytes (overhead included) are rejected; 0 means no limit.
    pub fn new(frame_max: u32) -> Self {
        FrameReader {
            buffer: BytesMut::new(),
            whole: Bytes::new(),
            at: 0,
            frame_max: limit(frame_max),
            reserved: 0,
            largest: 0,
        }
    }

    /// Changes the limit, from the next frame on; 0 means no limit.
    pub fn set_frame_max(&mut self, frame_max: u32) {
        self.frame_max = limit(frame_max);
    }

    /// The buffer as it is, for a caller that manages its capacity. The caller may only append to its contents.
    #[inline]
    pub fn unread(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// The buffer to read into, with capacity for a read. It stays bounded, as an incomplete frame
    /// has at most frame-max bytes.
    pub fn buffer(&mut self) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() <= self.reserved.min(MAX_CAPACITY) / 4 {
            let max = (std::mem::take(&mut self.largest) * LARGE_FRAMES).clamp(MAX_CAPACITY, MAX_CAPACITY_FOR_LARGE);
            self.reserved = (self.reserved * 8).clamp(MIN_CAPACITY, max);
            self.buffer.reserve(self.reserved);
        } else if self.buffer.is_empty() {
            // If no frame is in use any more, the next read reuses the memory that is in the CPU cache.
            let _ = self.buffer.try_reclaim(self.reserved);
        }
        &mut self.buffer
    }

    /// Frees the buffer, unless it holds part of a frame.
    pub fn rest(&mut self) {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
            self.reserved = 0;
        }
    }

    /// Removes the protocol header from what was read; see [`decode_protocol_header`].
    ///
    /// # Errors
    /// If it is another header.
    pub fn protocol_header(&mut self) -> Result<Option<()>, BadProtocolHeader> {
        decode_protocol_header(&mut self.buffer)
    }

    /// The next frame that was read; `None` if more bytes are needed.
    ///
    /// # Errors
    /// See [`FrameError`]. All frames before the bad one have been returned.
    #[inline]
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        self.refill()?;
        // Checked again, as the limit may have been lowered since.
        let rest = self.whole.get(self.at..).unwrap_or_default();
        let Some(size) = complete(rest, self.frame_max)? else {
            return Ok(None);
        };
        let begin = self.at;
        self.at += size;
        self.largest = self.largest.max(size);
        decode(&self.whole, begin..self.at).map(Some)
    }

    /// Takes the next three frames together if they are a valid publish with one body frame, and returns it with its channel,
    /// which is not 0. Otherwise it takes nothing: continue with [`Self::next_frame`], which also reports any error.
    #[inline]
    pub fn next_publish(&mut self) -> Option<(u16, WholePublish)> {
        self.refill().ok()?;
        let (channel, mut method, header_at) = self.frame_at(self.at, FRAME_METHOD)?;
        if channel == 0 || (MethodId { class: method.u16().ok()?, method: method.u16().ok()? }) != basic::Publish::ID {
            return None;
        }
        let (header_channel, mut header, body_at) = self.frame_at(header_at, FRAME_HEADER)?;
        let (body_channel, mut body, end) = self.frame_at(body_at, FRAME_BODY)?;
        let ContentHeader { class, body_size, properties } = ContentHeader::read(&mut header).ok()?;
        let is_whole = body_size > 0 && body_size == body.remaining() as u64;
        if !is_whole || (header_channel, body_channel, class) != (channel, channel, BASIC) {
            return None;
        }
        let publish = WholePublish { method: basic::Publish::decode(&mut method).ok()?, properties, body: body.rest() };
        method.finish().ok()?;
        self.at = end;
        self.largest = self.largest.max(end - body_at);
        Some((channel, publish))
    }

    /// The channel, payload and end of the frame at this position of `whole`, if it has this type and is within the limit.
    #[inline]
    fn frame_at(&self, begin: usize, kind: u8) -> Option<(u16, Cursor<'_>, usize)> {
        let &[found, high, low, a, b, c, d] = self.whole.get(begin..)?.first_chunk::<FRAME_HEAD>()?;
        let size = u32::from_be_bytes([a, b, c, d]) as usize + FRAME_OVERHEAD;
        let payload = Cursor::within(&self.whole, begin + FRAME_HEAD..begin + size - 1);
        (found == kind && size <= self.frame_max as usize).then_some((
            u16::from_be_bytes([high, low]),
            payload,
            begin + size,
        ))
    }

    /// Moves the buffer's complete frames to `whole`, once all earlier frames have been returned.
    #[inline]
    fn refill(&mut self) -> Result<(), FrameError> {
        if self.at == self.whole.len() {
            // Released first, so that the buffer can be reused.
            self.whole = Bytes::new();
            self.at = 0;
            if !self.buffer.is_empty()
                && let size @ 1.. = self.whole_frames()?
            {
                self.whole = self.buffer.split_to(size).freeze();
            }
        }
        Ok(())
    }

    /// How many bytes of the buffer are complete frames. An error after the first of them is
    /// reported after the frames that precede it.
    fn whole_frames(&self) -> Result<usize, FrameError> {
        let mut end = 0;
        loop {
            let rest = self.buffer.get(end..).unwrap_or_default();
            match complete(rest, self.frame_max) {
                Ok(Some(size)) => end += size,
                Ok(None) => return Ok(end),
                Err(error) if end == 0 => return Err(error),
                Err(_) => return Ok(end),
            }
        }
    }
}

fn limit(frame_max: u32) -> u32 {
    if frame_max == 0 { u32::MAX } else { frame_max }
}
