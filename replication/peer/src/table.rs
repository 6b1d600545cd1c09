//! Compact tables of numbers, with the messages' contents in a separate payload. Reading a table is zero-copy, and
//! validates all input.
//!
//! A table is a sequence of LEB128 varints. Increasing numbers are delta-encoded. Most messages have the same route
//! (exchange and routing key) or the same properties as the previous one, and do not repeat them.

use std::sync::LazyLock;

use bytes::Bytes;
use warren_message::{EncodedEnvelope, Message};
use warren_queue_messages::ConsumerKey;
use warren_types::{Boot, Incarnation, NodeId, Process};

use crate::messages::MessageError;

const SAME_ROUTE: u64 = 1;
const SAME_PROPERTIES: u64 = 2;
/// The number of bits that the flags above occupy. The caller's flags follow them.
const OWN_BITS: u32 = 2;
/// An envelope precedes the properties. This flag follows the caller's three, and is set only when all nodes
/// use storage format 3.
const HAS_ENVELOPE: u64 = 1 << (OWN_BITS + 3);

/// The message that the first one in a table is compared with.
static EMPTY: LazyLock<Message> = LazyLock::new(Message::default);

/// Writes a table.
#[derive(Default)]
pub(crate) struct Table {
    pub(crate) bytes: Vec<u8>,
    last: u64,
}

impl Table {
    /// A table with room for this many rows of a few numbers each.
    pub(crate) fn with_rows(rows: usize) -> Self {
        Self::after(Vec::with_capacity(rows.saturating_mul(6)))
    }

    /// A table that is appended to these bytes.
    pub(crate) fn after(bytes: Vec<u8>) -> Self {
        Self { bytes, last: 0 }
    }

    /// Starts another table in the same buffer.
    pub(crate) fn restart(&mut self) {
        self.last = 0;
    }

    #[inline]
    pub(crate) fn number(&mut self, value: u64) {
        if value < 0x80 { self.bytes.push(value as u8) } else { self.long_number(value) }
    }

    #[inline(never)]
    fn long_number(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.push(value as u8);
    }

    /// Writes a number as the zigzag-encoded difference from the previous number written by this method.
    pub(crate) fn delta(&mut self, value: u64) {
        let difference = value.wrapping_sub(self.last) as i64;
        self.last = value;
        self.number(((difference << 1) ^ (difference >> 63)) as u64);
    }

    pub(crate) fn consumer(&mut self, key: &ConsumerKey) {
        self.bytes.extend_from_slice(&key.process.node.0.to_le_bytes());
        self.bytes.extend_from_slice(&key.process.incarnation.0.to_le_bytes());
        self.number(key.process.boot.0);
        self.number(key.connection);
        self.number(u64::from(key.channel));
        self.number(key.number);
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.into()
    }
}

/// Reads a table from its beginning.
pub(crate) struct Rows<'a> {
    rest: &'a [u8],
    last: u64,
}

impl<'a> Rows<'a> {
    pub(crate) fn new(table: &'a [u8]) -> Self {
        Self { rest: table, last: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The unread bytes.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    pub(crate) fn number(&mut self) -> Result<u64, MessageError> {
        match self.rest {
            [byte @ ..0x80, rest @ ..] => {
                self.rest = rest;
                Ok(u64::from(*byte))
            }
            _ => self.long_number(),
        }
    }

    #[inline(never)]
    fn long_number(&mut self) -> Result<u64, MessageError> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = self.rest.split_first().ok_or(MessageError("a table ends early"))?;
            self.rest = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return if shift == 63 && byte > 1 { Err(MessageError("a number is too large")) } else { Ok(value) };
            }
        }
        Err(MessageError("a number is too long"))
    }

    pub(crate) fn delta(&mut self) -> Result<u64, MessageError> {
        let number = self.number()?;
        let difference = (number >> 1) ^ (number & 1).wrapping_neg();
        self.last = self.last.wrapping_add(difference);
        Ok(self.last)
    }

    pub(crate) fn small<T: TryFrom<u64>>(&mut self) -> Result<T, MessageError> {
        T::try_from(self.number()?).map_err(|_| MessageError("a number is out of range"))
    }

    fn fixed(&mut self) -> Result<u64, MessageError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(MessageError("a table ends early"))?;
        self.rest = rest;
        Ok(u64::from_le_bytes(*bytes))
    }

    pub(crate) fn consumer(&mut self) -> Result<ConsumerKey, MessageError> {
        let process = Process {
            node: NodeId(self.fixed()?),
            incarnation: Incarnation(self.fixed()?),
            boot: Boot(self.number()?),
        };
        Ok(ConsumerKey { process, connection: self.number()?, channel: self.small()?, number: self.number()? })
    }
}

/// Writes messages into a table, and collects the parts of their payload.
pub(crate) struct Packer<'a> {
    parts: Vec<&'a [u8]>,
    last: &'a Message,
}

impl<'a> Packer<'a> {
    /// A packer with room for `rows` messages that differ only in their bodies.
    pub(crate) fn new(rows: usize) -> Self {
        Self { parts: Vec::with_capacity(rows + 4), last: &EMPTY }
    }

    /// Writes a message, after the caller's flags for it.
    pub(crate) fn message(&mut self, table: &mut Table, flags: u64, message: &'a Message) {
        let last = std::mem::replace(&mut self.last, message);
        let mut flags = flags << OWN_BITS;
        if message.has_route_of(last) {
            flags |= SAME_ROUTE;
        }
        if message.has_header_of(last) {
            flags |= SAME_PROPERTIES;
        } else if !message.envelope.is_missing() {
            flags |= HAS_ENVELOPE;
        }
        table.number(flags);
        let mut part = |part: &'a [u8]| {
            table.number(part.len() as u64);
            if !part.is_empty() {
                self.parts.push(part);
            }
        };
        if flags & SAME_ROUTE == 0 {
            part(&message.exchange);
            part(&message.routing_key);
        }
        if flags & HAS_ENVELOPE != 0 {
            part(message.envelope.as_bytes());
        }
        if flags & SAME_PROPERTIES == 0 {
            part(&message.properties);
        }
        part(&message.body);
    }

    /// The parts of the payload, in order.
    pub(crate) fn parts(&self) -> &[&'a [u8]] {
        &self.parts
    }

    /// Copies the payload into one buffer.
    pub(crate) fn finish(self) -> Bytes {
        self.parts.concat().into()
    }
}

/// Reads messages from a table and a payload; they are slices of the payload.
pub(crate) struct Unpacker<'a> {
    pub(crate) rows: Rows<'a>,
    buffer: &'a Bytes,
    /// The unread part of the payload, which is a slice of `buffer`.
    payload: &'a [u8],
}

impl<'a> Unpacker<'a> {
    pub(crate) fn new(table: &'a [u8], payload: &'a Bytes) -> Self {
        Self::within(payload, table, payload)
    }

    /// An unpacker for a payload that is a slice of `buffer`.
    pub(crate) fn within(buffer: &'a Bytes, table: &'a [u8], payload: &'a [u8]) -> Self {
        Self { rows: Rows::new(table), buffer, payload }
    }

    /// An estimate of the number of messages, if a row has at least this many bytes. It is bounded, because rows
    /// with long numbers would otherwise reserve much more memory than they need.
    pub(crate) fn capacity(&self, row: usize) -> usize {
        (self.rows.rest.len() / row).min(1_024)
    }

    /// The next message, after the caller's flags for it. `last` is the message that the previous call returned.
    #[inline]
    pub(crate) fn message(&mut self, last: Option<&Message>) -> Result<(u64, Message), MessageError> {
        let flags = self.rows.number()?;
        let last = last.unwrap_or_else(|| &EMPTY);
        let (exchange, routing_key) = if flags & SAME_ROUTE == 0 {
            (self.part()?, self.part()?)
        } else {
            (last.exchange.clone(), last.routing_key.clone())
        };
        let (envelope, properties) = if flags & SAME_PROPERTIES == 0 {
            let envelope = if flags & HAS_ENVELOPE == 0 { Bytes::new() } else { self.part()? };
            (EncodedEnvelope::from_bytes(envelope), self.part()?)
        } else {
            (last.envelope.clone(), last.properties.clone())
        };
        let message = Message { exchange, routing_key, envelope, properties, body: self.part()? };
        Ok(((flags & !HAS_ENVELOPE) >> OWN_BITS, message))
    }

    fn part(&mut self) -> Result<Bytes, MessageError> {
        let length: usize = self.rows.small()?;
        let part = self.payload.split_off(..length).ok_or(MessageError("a payload ends early"))?;
        Ok(self.buffer.slice_ref(part))
    }

    /// Fails if there is payload left.
    pub(crate) fn finish(self) -> Result<(), MessageError> {
        if self.payload.is_empty() { Ok(()) } else { Err(MessageError("a payload is too long")) }
    }
}
