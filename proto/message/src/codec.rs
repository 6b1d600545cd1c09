//! The engine's only access to the protocol-specific bytes of a message.

use std::borrow::Cow;
use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use warren_selector::Selector;

use crate::block::Row;
use crate::{Envelope, Malformed, Message, Origin};

/// An annotation that a consumer has added to a message: its name, and its value in the encoding of AMQP 1.0.
pub type Annotation = (Bytes, Bytes);
/// The maximum size of the annotations that consumers add to one message, in bytes.
pub const MAX_ANNOTATIONS: usize = 4096;
/// The hidden annotation with the counts that an entry node sets before it releases a message for a client.
pub const COUNTS_ANNOTATION: &str = "x-warren-counts";
/// The hidden annotation with the number of returns that were not failed deliveries. Its value is a big-endian `u32`.
pub const EXCUSED_ANNOTATION: &str = "x-warren-excused";

/// Receives a record's distance from the first offset of its message, its key, and whether it is a tombstone.
pub type VisitKey<'a> = &'a mut dyn FnMut(u32, Option<&[u8]>, bool);

/// Reads and edits the properties and bodies of all message formats. `warren-convert` implements it, so the engine
/// depends on no wire codec.
pub trait Codec: Debug + Sync + 'static {
    /// Derives the envelope of a [bare](Message::bare) message from its properties.
    fn bare_envelope(&self, properties: &Bytes) -> Envelope;

    /// Removes the origin from the properties of a bare message: the position in another site's queue if
    /// `is_position`, and the publisher's sequence number otherwise. The new properties may be written to `scratch`.
    fn take_origin(&self, properties: &mut Bytes, is_position: bool, scratch: &mut BytesMut) -> Option<Origin>;

    /// The string in a header, or the decimal digits of its integer. Annotations, application properties and user
    /// properties count as headers.
    fn header<'a>(&self, message: &Row<'a>, name: &str) -> Option<Cow<'a, [u8]>>;

    /// The priority that a message's protocol implies if its envelope has none. It is derived instead of stored, so that
    /// the messages of earlier releases keep their order with newer ones.
    fn implied_priority(&self, message: &Message) -> u8;

    /// Whether the publisher has set a priority. An envelope does not distinguish 0 from none.
    fn has_priority(&self, message: &Message) -> bool;

    /// The bytes of a message that count towards a queue's `x-max-length-bytes`. The body of some formats also holds
    /// metadata, which RabbitMQ does not count.
    fn payload_size(&self, message: &Message) -> u64 {
        message.body.len() as u64
    }

    /// Adds or replaces annotations.
    fn annotate(&self, message: &mut Message, annotations: &[Annotation]);

    /// The time of the next delivery that a consumer requests with these annotations, in milliseconds since 1970.
    fn redelivery_time(&self, annotations: &[Annotation]) -> Option<u64>;

    /// Evaluates a selector at `now`, in milliseconds since 1970, and adds its cost to `steps`.
    fn matches(&self, selector: &Selector, message: &Message, now: u64, steps: &mut usize) -> bool;

    /// Visits the compaction key of each record, in order. A batch of which no record is visited is kept whole.
    ///
    /// # Errors
    /// The batch cannot be decoded.
    fn visit_keys(&self, message: &Message, visit: VisitKey<'_>) -> Result<(), Malformed>;

    /// The distance of the last record from the first offset. It can be before the last offset if key compaction has
    /// removed records.
    fn last_record(&self, message: &Message) -> u32 {
        message.envelope.span() - 1
    }

    /// The single messages of a batch, in order.
    ///
    /// # Errors
    /// The batch cannot be decoded.
    fn split(&self, _batch: &Message) -> Result<Vec<Message>, Malformed> {
        Err(Malformed("unknown format of a batch"))
    }

    /// The body of a batch with only the records that `keep` selects by their distance from the first offset. The
    /// records keep their offsets.
    ///
    /// # Errors
    /// The batch cannot be decoded, or too much of it would remain to rewrite it.
    fn retain_records(&self, message: &Message, keep: &dyn Fn(u32) -> bool) -> Result<Bytes, Malformed>;
}
