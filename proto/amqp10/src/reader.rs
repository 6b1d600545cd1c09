//! Splits input into frames (part 2.3).

use bytes::{Buf, Bytes, BytesMut};

use crate::transport::{Attach, Begin, Close, Detach, Disposition, End, Flow, Open, Transfer};
use crate::{Composite, DecodeError, FrameError, Value, sasl};

/// The size of a frame header in bytes.
pub(crate) const HEADER: usize = 8;
pub(crate) const AMQP_FRAME: u8 = 0;
pub(crate) const SASL_FRAME: u8 = 1;

/// The capacity of the first read buffer. Each further one has eight times as much, up to the maximum.
const MIN_CAPACITY: usize = 512;
const MAX_CAPACITY: usize = 64 << 10;

/// A frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The sender's number for the session.
    pub channel: u16,
    /// The contents.
    pub body: Body,
}

/// The contents of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the types document the variants")]
pub enum Body {
    /// An empty frame.
    Heartbeat,
    Open(Box<Open>),
    Begin(Box<Begin>),
    Attach(Box<Attach>),
    Flow(Flow),
    /// The payload is a slice of the read buffer.
    Transfer(Transfer, Bytes),
    Disposition(Disposition),
    Detach(Box<Detach>),
    End(Box<End>),
    Close(Box<Close>),
    SaslMechanisms(sasl::Mechanisms),
    SaslInit(Box<sasl::Init>),
    SaslChallenge(sasl::Challenge),
    SaslResponse(sasl::Response),
    SaslOutcome(sasl::Outcome),
}

/// A connection's read buffer. Read into [`FrameReader::buffer`], then take frames until there are none.
#[derive(Debug)]
pub struct FrameReader {
    buffer: BytesMut,
    max_frame_size: u32,
    /// The capacity that was last added to the buffer.
    growth: usize,
}

impl FrameReader {
    /// Creates a reader that rejects frames of more than `max_frame_size` bytes.
    #[must_use]
    pub fn new(max_frame_size: u32) -> Self {
        Self { buffer: BytesMut::new(), max_frame_size, growth: 0 }
    }

    /// Changes the limit, from the next frame on.
    pub fn set_max_frame_size(&mut self, max_frame_size: u32) {
        self.max_frame_size = max_frame_size;
    }

    /// The buffer as it is, for a caller that manages its capacity. The caller may only append to its contents.
    #[inline]
    pub fn unread(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// The buffer to read into, with spare capacity. It grows with the data that arrives, not with announced sizes.
    pub fn buffer(&mut self) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() <= self.growth / 4 {
            self.growth = (self.growth * 8).clamp(MIN_CAPACITY, MAX_CAPACITY);
            // The incomplete frame is copied to the new buffer, so a large one gets room for several of its size.
            self.buffer.reserve(self.growth.max(self.buffer.len() * 4));
        }
        &mut self.buffer
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        if self.buffer.is_empty() {
            *self = Self::new(self.max_frame_size);
        }
    }

    /// Removes a protocol header; `None` if more input is needed.
    pub fn protocol_header(&mut self) -> Option<[u8; 8]> {
        let header = *self.buffer.first_chunk()?;
        self.buffer.advance(header.len());
        Some(header)
    }

    /// Removes the next frame; `None` if more input is needed.
    ///
    /// # Errors
    /// See [`FrameError`].
    #[inline]
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(&[a, b, c, d, offset, kind, high, low]) = self.buffer.first_chunk() else { return Ok(None) };
        let size = u32::from_be_bytes([a, b, c, d]);
        let start = usize::from(offset) * 4;
        if size > self.max_frame_size {
            return Err(FrameError::TooLarge { size, max: self.max_frame_size });
        }
        let size = size as usize;
        if start < HEADER || start > size || kind > SASL_FRAME {
            return Err(FrameError::Header);
        }
        let Some(mut rest) = self.buffer.get(start..size) else { return Ok(None) };
        let mut body = if rest.is_empty() { Body::Heartbeat } else { decode(kind, &mut rest)? };
        if let Body::Transfer(_, payload) = &mut body {
            let length = rest.len();
            self.buffer.advance(size - length);
            *payload = self.buffer.split_to(length).freeze();
        } else {
            self.buffer.advance(size);
        }
        Ok(Some(Frame { channel: u16::from_be_bytes([high, low]), body }))
    }
}

#[inline]
fn decode(kind: u8, input: &mut &[u8]) -> Result<Body, DecodeError> {
    const UNKNOWN: DecodeError = DecodeError::new("unknown performative");
    let (descriptor, Value::List(fields)) = Value::take_described(input)? else { return Err(UNKNOWN) };
    Ok(match (kind, descriptor) {
        (AMQP_FRAME, it) if Transfer::has_descriptor(it) => {
            Body::Transfer(Transfer::from_fields(fields)?, Bytes::new())
        }
        (AMQP_FRAME, it) if Disposition::has_descriptor(it) => Body::Disposition(Disposition::from_fields(fields)?),
        (AMQP_FRAME, it) if Flow::has_descriptor(it) => Body::Flow(Flow::from_fields(fields)?),
        (AMQP_FRAME, it) if Open::has_descriptor(it) => Body::Open(Open::from_fields(fields)?.into()),
        (AMQP_FRAME, it) if Begin::has_descriptor(it) => Body::Begin(Begin::from_fields(fields)?.into()),
        (AMQP_FRAME, it) if Attach::has_descriptor(it) => Body::Attach(Attach::from_fields(fields)?.into()),
        (AMQP_FRAME, it) if Detach::has_descriptor(it) => Body::Detach(Detach::from_fields(fields)?.into()),
        (AMQP_FRAME, it) if End::has_descriptor(it) => Body::End(End::from_fields(fields)?.into()),
        (AMQP_FRAME, it) if Close::has_descriptor(it) => Body::Close(Close::from_fields(fields)?.into()),
        (SASL_FRAME, it) if sasl::Mechanisms::has_descriptor(it) => {
            Body::SaslMechanisms(Composite::from_fields(fields)?)
        }
        (SASL_FRAME, it) if sasl::Init::has_descriptor(it) => Body::SaslInit(sasl::Init::from_fields(fields)?.into()),
        (SASL_FRAME, it) if sasl::Challenge::has_descriptor(it) => Body::SaslChallenge(Composite::from_fields(fields)?),
        (SASL_FRAME, it) if sasl::Response::has_descriptor(it) => Body::SaslResponse(Composite::from_fields(fields)?),
        (SASL_FRAME, it) if sasl::Outcome::has_descriptor(it) => Body::SaslOutcome(Composite::from_fields(fields)?),
        _ => return Err(UNKNOWN),
    })
}
