//! A batch format with five bytes per record: its distance from the first offset, its key, whether it is a tombstone,
//! and its ID.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use warren_convert::CODEC;
use warren_message::block::Row;
use warren_message::{Annotation, Codec, Envelope, Format, Malformed, Message, Origin, VisitKey};
use warren_selector::Selector;
use warren_types::Offset;

const SIZE: usize = 5;

/// The node's codec, except that all records are in this format.
#[derive(Debug)]
pub(super) struct BatchCodec;

impl Codec for BatchCodec {
    fn visit_keys(&self, message: &Message, visit: VisitKey<'_>) -> Result<(), Malformed> {
        message.body.chunks(SIZE).for_each(|record| visit(record[0].into(), Some(&record[1..2]), record[2] == 1));
        Ok(())
    }

    fn retain_records(&self, message: &Message, keep: &dyn Fn(u32) -> bool) -> Result<Bytes, Malformed> {
        Ok(message.body.chunks(SIZE).filter(|record| keep(record[0].into())).flatten().copied().collect())
    }

    fn matches(&self, selector: &Selector, message: &Message, now: u64, steps: &mut usize) -> bool {
        CODEC.matches(selector, message, now, steps)
    }

    fn bare_envelope(&self, properties: &Bytes) -> Envelope {
        CODEC.bare_envelope(properties)
    }

    fn take_origin(&self, properties: &mut Bytes, is_position: bool, scratch: &mut BytesMut) -> Option<Origin> {
        CODEC.take_origin(properties, is_position, scratch)
    }

    fn header<'a>(&self, message: &Row<'a>, name: &str) -> Option<Cow<'a, [u8]>> {
        CODEC.header(message, name)
    }

    fn implied_priority(&self, message: &Message) -> u8 {
        CODEC.implied_priority(message)
    }

    fn has_priority(&self, message: &Message) -> bool {
        CODEC.has_priority(message)
    }

    fn annotate(&self, message: &mut Message, annotations: &[Annotation]) {
        CODEC.annotate(message, annotations);
    }

    fn redelivery_time(&self, annotations: &[Annotation]) -> Option<u64> {
        CODEC.redelivery_time(annotations)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) id: u16,
    pub(super) key: u8,
    pub(super) is_tombstone: bool,
    /// The same for all records of a batch.
    pub(super) timestamp: u64,
}

/// The batch with these records. A marker has none.
pub(super) fn encode(records: &[Record], envelope: Envelope) -> Message {
    let batch = Some(records.len().max(1) as u32);
    let max_timestamp = Some(records.first().map_or(0, |it| it.timestamp));
    let record = |(nth, it): (u8, &Record)| [nth, it.key, it.is_tombstone.into(), it.id as u8, (it.id >> 8) as u8];
    let envelope = Envelope { format: Format(9), batch, max_timestamp, ..envelope }.encode();
    Message { envelope, body: (0..).zip(records).flat_map(record).collect(), ..Message::default() }
}

/// The records of a batch, with their offsets.
pub(super) fn records(first: Offset, message: &Message) -> impl Iterator<Item = (u64, Record)> {
    let timestamp = message.envelope.max_timestamp().unwrap_or(0);
    message.body.chunks(SIZE).map(move |it| {
        let record = Record { id: u16::from_le_bytes([it[3], it[4]]), key: it[1], is_tombstone: it[2] == 1, timestamp };
        (first.0 + u64::from(it[0]), record)
    })
}
