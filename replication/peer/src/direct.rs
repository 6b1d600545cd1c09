//! Messages for direct reply-to: replies that go to a requester's channel without a queue, and queries whether that
//! channel still exists.

use bytes::Bytes;
use warren_message::{EncodedEnvelope, Message};

use crate::link::{self as wire, direct::Kind};
use crate::messages::MessageError;

/// A message about the requester whose reply address has this secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectMessage {
    /// The secret in the reply address.
    pub secret: u128,
    /// The message's content.
    pub payload: Payload,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// A reply, published to the default exchange. It travels as a bare message.
    Reply(Message),
    /// Asks whether the requester still exists. The response has the same number.
    Ask(u64),
    /// The requester exists.
    Present(u64),
    /// The requester no longer exists.
    Absent(u64),
}

/// Converts a message to its wire form.
#[must_use]
pub fn encode(message: DirectMessage) -> wire::Direct {
    let kind = match message.payload {
        Payload::Reply(Message { routing_key, envelope, properties, body, .. }) => Kind::Reply(wire::Reply {
            routing_key,
            properties,
            body,
            envelope: Bytes::copy_from_slice(envelope.as_bytes()),
        }),
        Payload::Ask(request) => Kind::Ask(request),
        Payload::Present(request) => Kind::Present(request),
        Payload::Absent(request) => Kind::Absent(request),
    };
    wire::Direct { secret: Bytes::copy_from_slice(&message.secret.to_be_bytes()), kind: Some(kind) }
}

/// Converts a message from its wire form.
///
/// # Errors
/// [`MessageError`] if the message is malformed.
pub fn decode(message: wire::Direct) -> Result<DirectMessage, MessageError> {
    let secret = <[u8; 16]>::try_from(message.secret.as_ref()).map_err(|_| MessageError("no secret of an address"))?;
    let payload = match message.kind.ok_or(MessageError("a direct message of unknown kind"))? {
        Kind::Reply(wire::Reply { routing_key, properties, body, envelope }) => {
            let envelope = EncodedEnvelope::from_bytes(envelope);
            Payload::Reply(Message { exchange: Bytes::new(), routing_key, envelope, properties, body })
        }
        Kind::Ask(request) => Payload::Ask(request),
        Kind::Present(request) => Payload::Present(request),
        Kind::Absent(request) => Payload::Absent(request),
        Kind::Notice(_) => return Err(MessageError("a notice has no address")),
    };
    Ok(DirectMessage { secret: u128::from_be_bytes(secret), payload })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_garbage_is_rejected() {
        let message = Message::bare(Bytes::new(), "k".into(), Bytes::from_static(&[0, 0]), "body".into());
        for payload in [Payload::Reply(message), Payload::Ask(7), Payload::Present(8), Payload::Absent(0)] {
            let message = DirectMessage { secret: 1 << 100 | 5, payload };
            assert_eq!(decode(encode(message.clone())), Ok(message));
        }
        assert!(decode(wire::Direct::default()).is_err());
        assert!(decode(wire::Direct { secret: Bytes::from_static(b"short"), kind: Some(Kind::Ask(1)) }).is_err());
        assert!(decode(wire::Direct { secret: Bytes::from_static(&[0; 16]), kind: None }).is_err());
    }
}
