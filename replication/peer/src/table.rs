//! Compact tables of numbers, with the messages' contents in a separate payload. Reading a table is zero-copy, and
//! validates all input.
//!
//! A table is a sequence of LEB128 varints. Increasing numbers are delta-encoded. Most messages have the same route
//! (exchange and routing key) or the same properties as the previous one, and do not repeat them.

use bytes::{BufMut, Bytes, BytesMut};
use warren_message::{EncodedEnvelope, Message};
use warren_queue_messages::ConsumerKey;
use warren_replication::types::{Boot, Incarnation, NodeId, Process};

use crate::messages::MessageError;

const SAME_ROUTE: u64 = 1;
const SAME_PROPERTIES: u64 = 2;
/// The number of bits that the flags above occupy. The caller's flags follow them.
const OWN_BITS: u32 = 2;
/// An envelope precedes the properties. This flag follows the caller's three, and is set only when all nodes
/// use storage format 3.
const HAS_ENVELOPE: u64 = 1 << (OWN_BITS + 3);

/// Writes a table.
#[derive(Default)]
pub(crate) struct Table {
    bytes: BytesMut,
    last: u64,
}

impl Table {
    /// A table with room for this many rows of a few numbers each.
    pub(crate) fn with_rows(rows: usize) -> Self {
        Self { bytes: BytesMut::with_capacity(rows.saturating_mul(6)), last: 0 }
    }

    pub(crate) fn number(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.bytes.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.put_u8(value as u8);
    }

    /// Writes a number as the zigzag-encoded difference from the previous number written by this method.
    pub(crate) fn delta(&mut self, value: u64) {
        let difference = value.wrapping_sub(self.last) as i64;
        self.last = value;
        self.number(((difference << 1) ^ (difference >> 63)) as u64);
    }

    pub(crate) fn consumer(&mut self, key: &ConsumerKey) {
        self.bytes.put_u64_le(key.process.node.0);
        self.bytes.put_u64_le(key.process.incarnation.0);
        self.number(key.process.boot.0);
        self.number(key.connection);
        self.number(u64::from(key.channel));
        self.number(key.number);
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.freeze()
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

    pub(crate) fn number(&mut self) -> Result<u64, MessageError> {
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

/// Writes messages into a table and a payload.
pub(crate) struct Packer {
    pub(crate) table: Table,
    payload: BytesMut,
    last: Message,
}

impl Packer {
    /// A packer with room for `rows` messages that have `weight` bytes together.
    pub(crate) fn new(rows: usize, weight: usize) -> Self {
        Self { table: Table::with_rows(rows), payload: BytesMut::with_capacity(weight), last: Message::default() }
    }

    /// Writes a message, after the caller's flags for it.
    pub(crate) fn message(&mut self, flags: u64, message: &Message) {
        let mut flags = flags << OWN_BITS;
        if message.has_route_of(&self.last) {
            flags |= SAME_ROUTE;
        }
        if message.has_header_of(&self.last) {
            flags |= SAME_PROPERTIES;
        } else if !message.envelope.is_missing() {
            flags |= HAS_ENVELOPE;
        }
        self.table.number(flags);
        if flags & SAME_ROUTE == 0 {
            self.part(&message.exchange);
            self.part(&message.routing_key);
            (self.last.exchange, self.last.routing_key) = (message.exchange.clone(), message.routing_key.clone());
        }
        if flags & HAS_ENVELOPE != 0 {
            self.part(message.envelope.as_bytes());
        }
        if flags & SAME_PROPERTIES == 0 {
            self.part(&message.properties);
            (self.last.envelope, self.last.properties) = (message.envelope.clone(), message.properties.clone());
        }
        self.part(&message.body);
    }

    fn part(&mut self, part: &[u8]) {
        self.table.number(part.len() as u64);
        self.payload.put_slice(part);
    }

    pub(crate) fn finish(self) -> (Bytes, Bytes) {
        (self.table.finish(), self.payload.freeze())
    }
}

/// Reads messages from a table and a payload; they are slices of the payload.
pub(crate) struct Unpacker<'a> {
    pub(crate) rows: Rows<'a>,
    payload: Bytes,
    last: Message,
}

impl<'a> Unpacker<'a> {
    pub(crate) fn new(table: &'a [u8], payload: Bytes) -> Self {
        Self { rows: Rows::new(table), payload, last: Message::default() }
    }

    /// An estimate of the number of messages, if a row has at least this many bytes. It is bounded, because rows
    /// with long numbers would otherwise reserve much more memory than they need.
    pub(crate) fn capacity(&self, row: usize) -> usize {
        (self.rows.rest.len() / row).min(1_024)
    }

    /// The next message, after the caller's flags for it.
    #[inline]
    pub(crate) fn message(&mut self) -> Result<(u64, Message), MessageError> {
        let flags = self.rows.number()?;
        if flags & SAME_ROUTE == 0 {
            self.last.exchange = self.part()?;
            self.last.routing_key = self.part()?;
        }
        if flags & SAME_PROPERTIES == 0 {
            let envelope = if flags & HAS_ENVELOPE == 0 { Bytes::new() } else { self.part()? };
            self.last.envelope = EncodedEnvelope::from_bytes(envelope);
            self.last.properties = self.part()?;
        }
        let message = Message { body: self.part()?, ..self.last.clone() };
        Ok(((flags & !HAS_ENVELOPE) >> OWN_BITS, message))
    }

    fn part(&mut self) -> Result<Bytes, MessageError> {
        let length: usize = self.rows.small()?;
        if length > self.payload.len() {
            return Err(MessageError("a payload ends early"));
        }
        Ok(self.payload.split_to(length))
    }

    /// Fails if there is payload left.
    pub(crate) fn finish(self) -> Result<(), MessageError> {
        if self.payload.is_empty() { Ok(()) } else { Err(MessageError("a payload is too long")) }
    }
}
