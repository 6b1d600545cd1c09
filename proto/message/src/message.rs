//! A published message.

use std::ops::Range;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use crate::block::Row;
use crate::envelope::{EncodedEnvelope, Envelope, Format};

/// The exchange of a placeholder. It is not UTF-8, so no exchange has this name.
const PLACEHOLDER: &[u8] = &[0xfe];
/// A body of this many bytes fills enough of its read buffer that a copy would free little memory.
const LARGE_BODY: usize = 64 << 10;

/// A published message, or a batch of messages that is stored as its publisher sent it. The fields are
/// slices of the buffer that it was read into, or of its log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    /// The exchange that it was published to, in UTF-8.
    pub exchange: Bytes,
    /// The routing key or topic.
    pub routing_key: Bytes,
    /// What the engine acts on. Missing in a [bare](Self::bare) message.
    pub envelope: EncodedEnvelope,
    /// The metadata as the publisher's protocol encodes it. Opaque to the engine.
    pub properties: Bytes,
    /// The payload. Opaque to the engine.
    pub body: Bytes,
}

impl Message {
    /// An AMQP 0-9-1 message without an envelope, as storage formats 1 and 2 and their releases have it. A
    /// shard derives the envelope from the properties ([`crate::Codec::bare_envelope`]).
    #[inline]
    #[must_use]
    pub fn bare(exchange: Bytes, routing_key: Bytes, properties: Bytes, body: Bytes) -> Self {
        Self { exchange, routing_key, envelope: EncodedEnvelope::default(), properties, body }
    }

    /// Placeholders, with their first offsets, for a range of a stream whose records key compaction has removed. A copy of
    /// the stream assigns these offsets and stores nothing for them, so it has the same bounds.
    pub fn placeholders(offsets: Range<u64>) -> impl Iterator<Item = (u64, Self)> {
        let end = offsets.end;
        offsets.step_by(Envelope::MAX_BATCH as usize).map(move |first| {
            let batch = Some((end - first).min(Envelope::MAX_BATCH.into()) as u32);
            let envelope = Envelope { batch, ..Envelope::default() }.encode();
            (first, Self { exchange: Bytes::from_static(PLACEHOLDER), envelope, ..Self::default() })
        })
    }

    /// Whether it is one of [`Self::placeholders`].
    #[must_use]
    pub fn is_placeholder(&self) -> bool {
        self.exchange == PLACEHOLDER
    }

    /// A copy in one allocation, which does not keep a read buffer alive. A large body remains shared.
    #[must_use]
    pub fn detached(&self) -> Self {
        let Row { exchange, routing_key, envelope, properties, body } = self.row();
        let is_large = body.len() >= LARGE_BODY;
        let parts: [&[u8]; 5] = [exchange, routing_key, envelope, properties, if is_large { &[] } else { body }];
        let mut copy = Bytes::from(parts.concat());
        let [exchange, routing_key, envelope, properties, body] = parts.map(|part| copy.split_to(part.len()));
        let body = if is_large { self.body.clone() } else { body };
        Self { exchange, routing_key, envelope: EncodedEnvelope::from_bytes(envelope), properties, body }
    }

    /// Decodes the envelope. That of a [bare](Self::bare) message is empty.
    #[must_use]
    pub fn envelope(&self) -> Envelope {
        self.envelope.decode().unwrap_or_default()
    }

    /// Borrows its parts.
    #[inline]
    #[must_use]
    pub fn row(&self) -> Row<'_> {
        let Self { exchange, routing_key, envelope, properties, body } = self;
        Row { exchange, routing_key, envelope: envelope.as_bytes(), properties, body }
    }

    /// The number of bytes that the message counts for in budgets, limits and statistics. The envelope is
    /// left out, so that the result does not depend on the storage format.
    #[inline]
    #[must_use]
    pub fn weight(&self) -> usize {
        self.exchange.len() + self.routing_key.len() + self.properties.len() + self.body.len()
    }

    /// The number of offsets and sequence numbers that it occupies: 1, or the size of a batch.
    #[inline]
    #[must_use]
    pub fn span(&self) -> u64 {
        self.envelope.span().into()
    }

    /// Hides the messages before the offset `from` from the reader of this copy of a batch, which begins at `offset`. The
    /// body is not touched.
    #[inline]
    pub fn skip_to(&mut self, offset: u64, from: u64) {
        if from > offset && self.envelope.is_batch() {
            self.envelope.skip((from - offset).min(self.span()) as u32);
        }
    }

    /// Whether it is a batch on the way to its leader whose messages each have a sequence number of their
    /// [producer](crate::Producer). The numbers ascend, and are its properties, as big-endian `u64`. The envelope has the
    /// last one. Requires storage format 4.
    #[inline]
    #[must_use]
    pub fn has_sequences(&self) -> bool {
        !self.properties.is_empty() && self.envelope.format() == Format::STREAM_BATCH
    }

    /// Removes and returns the [sequence numbers](Self::has_sequences) of its messages, if it has any.
    pub fn take_sequences(&mut self) -> impl Iterator<Item = u64> + Clone + use<> {
        let mut encoded = if self.has_sequences() { std::mem::take(&mut self.properties) } else { Bytes::new() };
        std::iter::from_fn(move || encoded.try_get_u64().ok())
    }

    /// Whether both have the same exchange and routing key.
    #[inline]
    #[must_use]
    pub fn has_route_of(&self, other: &Self) -> bool {
        same(&self.routing_key, &other.routing_key) && same(&self.exchange, &other.exchange)
    }

    /// Whether both have the same envelope and properties.
    #[inline]
    #[must_use]
    pub fn has_header_of(&self, other: &Self) -> bool {
        same(&self.properties, &other.properties) && same(self.envelope.as_bytes(), other.envelope.as_bytes())
    }

    /// Whether it can be stored as a bare message without loss.
    #[inline]
    #[must_use]
    pub fn fits_bare(&self) -> bool {
        self.envelope.format() == Format::AMQP_091
            && self.span() == 1
            && self.exchange.len().max(self.routing_key.len()) <= usize::from(u8::MAX)
    }
}

/// Compares without `memcmp` where possible. Neighbouring messages often share their slices, and glibc takes
/// hundreds of cycles for the dangling pointer of an empty one.
#[inline]
pub(crate) fn same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && (one.is_empty() || one.as_ptr() == other.as_ptr() || one == other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipping_only_advances_and_keeps_the_other_fields() {
        let envelope = Envelope { batch: Some(10), max_timestamp: Some(5), ..Envelope::default() };
        let mut batch = Message { envelope: envelope.encode(), ..Message::default() };
        for (from, skipped) in [(90, 0), (103, 3), (102, 3), (107, 7), (200, 10)] {
            batch.skip_to(100, from);
            assert_eq!((batch.envelope.skipped(), batch.span(), &batch.envelope()), (skipped, 10, &envelope));
        }
    }

    #[test]
    fn a_detached_message_shares_only_a_large_body() {
        let buffer: Bytes = (0..=u8::MAX).cycle().take(2 * LARGE_BODY).collect();
        for length in [0, 100, LARGE_BODY] {
            let message = Message {
                exchange: buffer.slice(0..1),
                routing_key: buffer.slice(1..3),
                envelope: EncodedEnvelope::from_bytes(buffer.slice(3..9)),
                properties: buffer.slice(9..20),
                body: buffer.slice(20..20 + length),
            };
            let detached = message.detached();
            assert_eq!(detached, message);
            drop(message);
            assert_eq!(buffer.is_unique(), length < LARGE_BODY);
        }
    }
}
