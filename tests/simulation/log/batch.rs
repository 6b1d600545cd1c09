//! A batch format with five bytes per record: its distance from the first offset, its key, whether it is a tombstone,
//! and its ID.

use warren_message::{Envelope, Format, KeyFormat, Message};
use warren_replication::types::Offset;

const SIZE: usize = 5;

pub(super) const KEYS: KeyFormat = KeyFormat {
    keys: |message, visit| {
        message.body.chunks(SIZE).for_each(|record| visit(record[0].into(), Some(&record[1..2]), record[2] == 1));
        Ok(())
    },
    retain: |message, keep| {
        Ok(message.body.chunks(SIZE).filter(|record| keep(record[0].into())).flatten().copied().collect())
    },
};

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
    let (batch, max_timestamp) =
        (Some(records.len().max(1) as u32), Some(records.first().map_or(0, |it| it.timestamp)));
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
