//! Envelopes for [bare](Message::bare) messages.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

use crate::envelope::{EncodedEnvelope, Envelope};
use crate::message::{Message, same};
use crate::origin::Origin;

type FindHeader = for<'a> fn(&'a [u8], &str) -> Option<Cow<'a, [u8]>>;

/// An annotation that a consumer has added to a message: its name, and its value in the encoding of AMQP 1.0.
pub type Annotation = (Bytes, Bytes);
/// The maximum size of the annotations that consumers add to one message, in bytes.
pub const MAX_ANNOTATIONS: usize = 4096;

/// The functions that read the properties of bare messages. They are passed to the engine, which therefore
/// depends on no wire codec.
#[derive(Clone, Copy, Debug)]
pub struct BareFormat {
    /// Derives the envelope from the properties.
    pub envelope: fn(&Bytes) -> Envelope,
    /// Finds a header in the properties, and returns its string, or the decimal digits of its integer.
    pub header: FindHeader,
    /// Removes a publisher's sequence number from the properties. The rest is written to the buffer.
    pub take_sequence: fn(&mut Bytes, &mut BytesMut) -> Option<Origin>,
    /// Removes the position in another site's queue from the properties.
    pub take_position: fn(&mut Bytes) -> Option<Origin>,
    /// Like `header`, for the application properties and annotations in the sections of an AMQP 1.0 message.
    pub amqp10_header: FindHeader,
    /// Like `header`, for the user properties in the body of an MQTT message.
    pub mqtt_header: FindHeader,
    /// Adds or replaces annotations in a message of any format.
    pub annotate: fn(&mut Message, &[Annotation]),
}

impl BareFormat {
    /// The envelope of any message.
    #[must_use]
    pub fn envelope_of(&self, message: &Message) -> Envelope {
        message.envelope.decode().unwrap_or_else(|| (self.envelope)(&message.properties))
    }

    /// Gives each bare message its envelope, and moves its origin there. Only the node's own links and
    /// restores may state a position in another queue (`has_positions`).
    pub fn seal(&self, messages: &mut [(u64, Message)], has_positions: bool) {
        let (mut scratch, mut has_sealed) = (BytesMut::new(), false);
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
            let origin = match has_positions {
                true => (self.take_position)(&mut message.properties),
                false => (self.take_sequence)(&mut message.properties, &mut scratch),
            };
            let mut envelope = (self.envelope)(&message.properties);
            envelope.annotations.sender.origin = origin;
            message.envelope = envelope.encode_into(&mut scratch);
            // With an origin, the properties no longer say everything that the envelope does.
            last = origin.is_none().then(|| (message.properties.clone(), message.envelope.clone()));
        }
    }
}

/// The bytes that the envelopes of several messages share in one allocation.
const SCRATCH: usize = 2_048;
