//! Envelopes for [bare](Message::bare) messages.

use bytes::{Bytes, BytesMut};

use crate::Codec;
use crate::envelope::{EncodedEnvelope, Envelope};
use crate::message::{Message, same};

impl dyn Codec {
    /// The envelope of any message.
    #[must_use]
    pub fn envelope_of(&self, message: &Message) -> Envelope {
        message.envelope.decode().unwrap_or_else(|| self.bare_envelope(&message.properties))
    }

    /// Gives each bare message its envelope, and moves its origin there. Only the node's own links and
    /// restores may state a position in another queue (`has_positions`).
    pub fn seal(&self, messages: &mut [(u64, Message)], has_positions: bool) {
        let mut scratch = BytesMut::new();
        let mut has_sealed = false;
        // Publishers tend to repeat their properties.
        let mut last: Option<(Bytes, EncodedEnvelope)> = None;
        for (_, message) in messages.iter_mut().filter(|(_, message)| message.envelope.is_missing()) {
            if let Some((_, envelope)) = last.as_ref().filter(|(properties, _)| same(properties, &message.properties)) {
                message.envelope = envelope.clone();
                continue;
            }
            if std::mem::replace(&mut has_sealed, true) && scratch.capacity() < SCRATCH / 8 {
                scratch.reserve(SCRATCH);
            }
            let origin = self.take_origin(&mut message.properties, has_positions, &mut scratch);
            let mut envelope = self.bare_envelope(&message.properties);
            envelope.annotations.sender.origin = origin;
            message.envelope = envelope.encode_into(&mut scratch);
            // With an origin, the properties no longer say everything that the envelope does.
            last = origin.is_none().then(|| (message.properties.clone(), message.envelope.clone()));
        }
    }
}

/// The bytes that the envelopes of several messages share in one allocation.
const SCRATCH: usize = 2_048;
