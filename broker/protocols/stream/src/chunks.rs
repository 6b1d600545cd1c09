//! Cuts fetched messages into chunks. Messages and whole batches of the stream protocol are sent as they are stored, and
//! all others are converted to AMQP 1.0.

use bytes::BytesMut;
use warren_broker::delivery::parked::Parked;
use warren_broker::storage::spool::Spool;
use warren_client_layer::streams::{Selection, Start, Stored, StreamFilter, Unpacker};
use warren_convert::stream::{encode, is_native};
use warren_message::{Format, Malformed, Message};
use warren_stream::entry::MESSAGE_HEADER;
use warren_stream::{ChunkHeader, ChunkPart, Output};
use warren_types::Offset;

/// The maximum number of entries in a chunk, unless one stored batch has more. Credit counts chunks, so this
/// limits the work that a client accepts with one credit, also if the messages are tiny.
pub(crate) const MAX_ENTRIES: u32 = 4096;

/// The messages of one subscription that were fetched and not yet delivered.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    messages: Parked<Stored>,
    selection: Selection,
    /// The requested start, if that is an offset.
    start: Option<Offset>,
    /// Set while the first batch in `messages` that is not native is unpacked in part.
    unpacker: Option<Unpacker>,
    scratch: BytesMut,
}

/// The number of chunk entries in a native message.
fn entries(message: &Message) -> u64 {
    let is_sub_batch = message.body.first().is_some_and(|byte| byte & 0x80 != 0);
    if is_sub_batch { 1 } else { message.span() }
}

impl Chunks {
    pub(crate) fn new(filter: Option<Box<StreamFilter>>) -> Self {
        Self { selection: Selection { filter, selector: None }, ..Self::default() }
    }

    /// Omits the unpacked messages before this position. They could fill several chunks, and some clients skip early
    /// messages only in the first.
    pub(crate) fn start_at(&mut self, start: Start) {
        self.start = if let Start::Offset(offset) = start { Some(offset) } else { None };
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Replaces the messages.
    pub(crate) fn fill(&mut self, messages: Vec<Stored>) {
        self.messages = messages.into();
        self.unpacker = None;
        self.scratch = BytesMut::new();
    }

    /// Keeps the undelivered messages within the memory budget. Call it at the end of a turn.
    pub(crate) fn limit<'a>(&mut self, spool: impl FnOnce() -> &'a Spool) {
        match &mut self.unpacker {
            Some(unpacker) => {
                let spool = spool();
                unpacker.limit(spool);
                self.messages.limit(|| spool);
            }
            None => self.messages.limit(spool),
        }
        // It shares its allocation with the converted messages.
        self.scratch = BytesMut::new();
    }

    /// Writes the next chunk, if there is one. A chunk's messages have consecutive offsets and the same time, and its
    /// entries exceed `max_bytes` only if it consists of one stored message. `skipped` is called for each unreadable
    /// batch.
    pub(crate) fn deliver(
        &mut self,
        out: &mut Output,
        subscription: u8,
        committed: Option<u64>,
        max_bytes: usize,
        skipped: impl Fn(Offset, Malformed),
    ) -> Option<ChunkHeader> {
        self.unpack_first(skipped);
        let &mut Stored { offset, time, .. } = self.messages.get_mut(0)?;
        let mut count = 0;
        let mut total = 0;
        let mut bytes = 0;
        let mut next = offset;
        while let Some(stored) = self.messages.get_mut(count) {
            let is_foreign = !is_native(&stored.message);
            if stored.offset != next || stored.time != time || (is_foreign && stored.message.envelope.is_batch()) {
                break;
            }
            if is_foreign {
                convert(&mut stored.message, &mut self.scratch);
            }
            let entries = entries(&stored.message);
            bytes += MESSAGE_HEADER + stored.message.body.len();
            if count > 0 && (bytes > max_bytes || total + entries > u64::from(MAX_ENTRIES)) {
                break;
            }
            count += 1;
            total += entries;
            next = stored.end();
        }
        let messages = (next.0 - offset.0) as u32;
        let header = ChunkHeader { entries: total as u16, messages, timestamp: time, first_offset: offset.0 };
        let parts = std::iter::from_fn(|| self.messages.pop_front()).take(count).map(|Stored { message, .. }| {
            match message.envelope.format() {
                Format::AMQP_10 => ChunkPart::Message(message.body),
                _ => ChunkPart::Entries(message.body),
            }
        });
        out.deliver(subscription, committed, header, parts);
        Some(header)
    }

    /// Puts the next part of a leading batch before it, unless the batch is native, and removes the batch after its last part.
    fn unpack_first(&mut self, skipped: impl Fn(Offset, Malformed)) {
        while let Some(batch) =
            self.messages.get_mut(0).filter(|it| it.message.envelope.is_batch() && !is_native(&it.message))
        {
            let unpacker = self.unpacker.get_or_insert_with(|| Unpacker::new(batch.offset, batch.message.clone()));
            let time = batch.time;
            let part = unpacker.next_part(&self.selection, &skipped);
            // A start beyond the end of the stream stands for that end.
            let start = self.start.filter(|start| *start < batch.end()).unwrap_or(batch.offset);
            if self.unpacker.take_if(|unpacker| unpacker.is_done()).is_some() {
                self.messages.pop_front();
            }
            part.into_iter()
                .rev()
                .take_while(|(offset, _)| *offset >= start)
                .for_each(|(offset, message)| self.messages.push_front(Stored { offset, time, message }));
        }
    }
}

/// Makes a single message native. Formats other than AMQP 1.0 are converted by way of their AMQP 0-9-1 form.
fn convert(message: &mut Message, scratch: &mut BytesMut) {
    if message.envelope.format() != Format::AMQP_10 {
        warren_convert::view::delivery::prepare(message, None, scratch);
    }
    *message = encode(std::mem::take(message), scratch);
}

#[cfg(test)]
mod tests {
    use warren_message::Envelope;

    use super::*;

    #[test]
    fn a_chunk_ends_at_a_gap_at_another_time_and_at_its_size_limit() {
        let envelope = Envelope { format: Format::AMQP_10, ..Envelope::default() }.encode();
        let message = Message { envelope, body: "123456".into(), ..Message::default() };
        let stored = |(offset, time)| Stored { offset: Offset(offset), time, message: message.clone() };
        let mut chunks = Chunks::default();
        let mut out = Output::default();
        chunks.fill([(0, 1), (1, 1), (3, 1), (4, 2), (5, 2), (6, 2), (7, 2)].map(stored).into());
        let headers = std::iter::from_fn(|| chunks.deliver(&mut out, 0, None, 30, |_, _| ()));
        let found: Vec<_> = headers.map(|header| (header.first_offset, header.entries, header.timestamp)).collect();
        assert_eq!(found, [(0, 2, 1), (3, 1, 1), (4, 3, 2), (7, 1, 2)]);
    }

    #[test]
    fn an_unreadable_batch_is_reported_and_passed_over() {
        let stored = |(offset, format, batch)| {
            let envelope = Envelope { format, batch, ..Envelope::default() }.encode();
            Stored {
                offset: Offset(offset),
                time: 1,
                message: Message { envelope, body: "x".into(), ..Message::default() },
            }
        };
        let mut chunks = Chunks::default();
        let skipped = std::cell::Cell::new(None);
        chunks.fill([(4, Format::KAFKA_BATCH, Some(2)), (6, Format::AMQP_10, None)].map(stored).into());
        let header = chunks.deliver(&mut Output::default(), 0, None, 30, |offset, _| skipped.set(Some(offset)));
        assert_eq!((skipped.get(), header.map(|header| header.first_offset)), (Some(Offset(4)), Some(6)));
    }
}
