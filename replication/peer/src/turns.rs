//! The state of both ends of a stream, which converts messages to turns and back.
//!
//! If the receiver accepts *attachments*, large fields follow their turn instead of being encoded in it, so the sender
//! does not copy them. Deliveries can then [refer to attached entries](crate::recent).

use bytes::Bytes;
use prost::{DecodeError, Message};
use warren_queue_messages::QueueMessage;
use warren_types::QueueId;

use crate::link::{self as wire, Attachment, Direct, Turn, queue_message::Kind};
use crate::messages::{self, MessageError, frequent};
use crate::protobuf::{Reader, Writer};
use crate::recent::{KEPT_BYTES, Received, Sent};
use crate::table::Table;

/// The minimum size of an attachment in bytes. Smaller fields are encoded in the turn.
pub const MIN_ATTACHMENT: usize = 16 << 10;

/// The tag of `Turn.messages`.
pub(crate) const MESSAGES: u64 = 2;
/// The maximum number of messages for which memory is reserved before they are validated.
const MAX_RESERVED: usize = 4_096;

/// The fields of a message that may be attached, and whether they are log entries.
fn large_fields(message: &mut wire::QueueMessage) -> (&mut [Bytes], bool) {
    match &mut message.kind {
        Some(Kind::Append(append)) => (&mut append.entries, true),
        Some(
            Kind::Publish(wire::Publish { payload, .. })
            | Kind::Block(wire::Publish { payload, .. })
            | Kind::Deliver(wire::Deliveries { payload, .. })
            | Kind::Read(wire::Read { payload, .. }),
        ) => (std::slice::from_mut(payload), false),
        _ => (&mut [], false),
    }
}

/// A turn that any receiver can read.
#[must_use]
pub fn encode_plain(messages: impl IntoIterator<Item = (QueueId, QueueMessage)>) -> Turn {
    let messages = messages.into_iter().map(|(queue, message)| messages::encode(queue, message)).collect();
    Turn { messages, ..Turn::default() }
}

/// The sending end of a stream whose receiver accepts attachments.
#[derive(Debug)]
pub struct Encoder {
    recent: Sent,
}

impl Default for Encoder {
    fn default() -> Self {
        Self::new(KEPT_BYTES)
    }
}

impl Encoder {
    /// An encoder that makes both ends keep this many bytes of recent entries, but at most 16 MiB.
    #[must_use]
    pub fn new(recent_bytes: usize) -> Self {
        Self { recent: Sent::new(recent_bytes) }
    }

    /// Appends the next turn to `buffer`, and returns its attachments. All turns must be sent, in order.
    pub fn encode(
        &mut self,
        messages: Vec<(QueueId, QueueMessage)>,
        direct: Vec<Direct>,
        buffer: &mut Vec<u8>,
    ) -> Vec<Bytes> {
        let mut turn = Turn { direct, drop_entries: self.recent.trim(), ..Turn::default() };
        let mut out = Writer(Table::after(std::mem::take(buffer)));
        let mut attachments = Vec::new();
        for (nth, (queue, mut message)) in (0..).zip(messages) {
            let bodies = self.recent.replace_bodies(queue, &mut message);
            if bodies.is_none() && frequent::encode(&mut out, queue, &message) {
                continue;
            }
            let mut message =
                wire::QueueMessage { bodies: bodies.unwrap_or_default(), ..messages::encode(queue, message) };
            let (fields, are_entries) = large_fields(&mut message);
            for (field, bytes) in (0..).zip(fields).filter(|(_, bytes)| bytes.len() >= MIN_ATTACHMENT) {
                let keep = are_entries && self.recent.add(queue, bytes);
                turn.attachments.push(Attachment { message: nth, field, length: bytes.len() as u64, keep });
                attachments.push(std::mem::take(bytes));
            }
            out.nested(MESSAGES, message.encoded_len(), |out| out.generated(&message));
        }
        out.generated(&turn);
        *buffer = out.0.bytes;
        attachments
    }

    /// Call this once or twice per second, so that later turns free the expired entries.
    pub fn tick(&mut self) {
        self.recent.tick();
    }
}

/// A received turn, whose leading queue messages may still be encoded.
#[derive(Debug)]
pub struct Frame {
    /// Starts with the encoded messages.
    encoded: Bytes,
    count: usize,
    /// The fields after those messages.
    pub rest: Turn,
}

impl Frame {
    /// Parses an encoded [`Turn`].
    ///
    /// # Errors
    /// If it is not valid protobuf. Errors inside queue messages may be left to [`Decoder::decode`].
    pub fn parse(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut fields = Reader(&encoded);
        let count = std::iter::from_fn(|| fields.bytes(MESSAGES)).count();
        let rest = Turn::decode(encoded.slice_ref(fields.0))?;
        // Attachments fill fields of the generated types.
        if rest.attachments.is_empty() {
            Ok(Self { encoded, count, rest })
        } else {
            Turn::decode(encoded).map(Self::from)
        }
    }
}

impl From<Turn> for Frame {
    fn from(rest: Turn) -> Self {
        Self { encoded: Bytes::new(), count: 0, rest }
    }
}

/// The receiving end of any stream.
#[derive(Debug, Default)]
pub struct Decoder {
    recent: Received,
}

impl Decoder {
    /// Decodes the queue messages in a turn. `attachments` holds the bytes of the attachments that the turn lists.
    ///
    /// # Errors
    /// [`MessageError`] if the turn is malformed.
    pub fn decode(
        &mut self,
        Frame { encoded, count, rest }: Frame,
        attachments: Vec<Bytes>,
    ) -> Result<Vec<(QueueId, QueueMessage)>, MessageError> {
        let Turn { mut messages, attachments: announced, drop_entries, .. } = rest;
        if announced.len() != attachments.len() {
            return Err(MessageError("attachments are missing"));
        }
        self.recent.drop_oldest(drop_entries)?;
        for (Attachment { message, field, keep, .. }, bytes) in announced.into_iter().zip(attachments) {
            if keep {
                self.recent.add(bytes.clone())?;
            }
            let slot = messages.get_mut(message as usize).and_then(|it| large_fields(it).0.get_mut(field as usize));
            *slot.ok_or(MessageError("an attachment belongs to no field"))? = bytes;
        }
        let mut decoded = Vec::with_capacity(count.min(MAX_RESERVED) + messages.len());
        let mut fields = Reader(&encoded);
        while let Some(message) = fields.bytes(MESSAGES) {
            match frequent::decode(&encoded, message) {
                Some(message) => decoded.push(message),
                None => {
                    let message = wire::QueueMessage::decode(encoded.slice_ref(message));
                    decoded.push(self.convert(message.map_err(|_| MessageError("invalid protobuf"))?)?);
                }
            }
        }
        for message in messages {
            decoded.push(self.convert(message)?);
        }
        Ok(decoded)
    }

    fn convert(&self, mut message: wire::QueueMessage) -> Result<(QueueId, QueueMessage), MessageError> {
        let bodies = std::mem::take(&mut message.bodies);
        let (queue, mut message) = messages::decode(message)?;
        self.recent.restore_bodies(&bodies, &mut message).map(|()| (queue, message))
    }
}
