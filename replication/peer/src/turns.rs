//! The state of both ends of a stream, which converts messages to turns and back.
//!
//! If the receiver accepts *attachments*, large fields follow their turn instead of being encoded in it, so the sender
//! does not copy them. Deliveries can then [refer to attached entries](crate::recent).

use bytes::Bytes;
use warren_queue_messages::QueueMessage;
use warren_replication::types::QueueId;

use crate::link::{self as wire, Attachment, Turn, queue_message::Kind};
use crate::messages::{self, MessageError};
use crate::recent::{Received, Sent};

/// The minimum size of an attachment in bytes. Smaller fields are encoded in the turn.
pub const MIN_ATTACHMENT: usize = 16 << 10;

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
#[derive(Debug, Default)]
pub struct Encoder {
    recent: Sent,
}

impl Encoder {
    /// The next turn and its attachments. All turns must be sent, in order.
    pub fn encode(&mut self, messages: Vec<(QueueId, QueueMessage)>) -> (Turn, Vec<Bytes>) {
        let mut turn = Turn { drop_entries: self.recent.trim(), ..Turn::default() };
        turn.messages.reserve_exact(messages.len());
        let mut attachments = Vec::new();
        for (nth, (queue, mut message)) in (0..).zip(messages) {
            let bodies = self.recent.replace_bodies(queue, &mut message);
            let mut message = wire::QueueMessage { bodies, ..messages::encode(queue, message) };
            let (fields, are_entries) = large_fields(&mut message);
            for (field, bytes) in (0..).zip(fields).filter(|(_, bytes)| bytes.len() >= MIN_ATTACHMENT) {
                let keep = are_entries && self.recent.add(queue, bytes);
                turn.attachments.push(Attachment { message: nth, field, length: bytes.len() as u64, keep });
                attachments.push(std::mem::take(bytes));
            }
            turn.messages.push(message);
        }
        (turn, attachments)
    }

    /// Call this once or twice per second, so that later turns free the expired entries.
    pub fn tick(&mut self) {
        self.recent.tick();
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
        turn: Turn,
        attachments: Vec<Bytes>,
    ) -> Result<Vec<(QueueId, QueueMessage)>, MessageError> {
        let Turn { mut messages, attachments: announced, drop_entries, .. } = turn;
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
        let decode = |mut message: wire::QueueMessage| {
            let bodies = std::mem::take(&mut message.bodies);
            let (queue, mut message) = messages::decode(message)?;
            self.recent.restore_bodies(&bodies, &mut message).map(|()| (queue, message))
        };
        messages.into_iter().map(decode).collect()
    }
}
