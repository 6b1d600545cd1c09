//! Cuts fetched messages into chunks. Messages of the stream protocol are sent as they are stored, and all others are
//! converted to AMQP 1.0.

use std::collections::VecDeque;

use bytes::BytesMut;
use warren_client_layer::streams::Stored;
use warren_convert::{amqp10, batch};
use warren_message::{Envelope, Format, Malformed, Message};
use warren_replication::types::Offset;
use warren_stream::entry::MESSAGE_HEADER;
use warren_stream::{ChunkHeader, ChunkPart, Output};

/// The messages of one subscription that were fetched and not yet delivered.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    messages: VecDeque<Stored>,
    scratch: BytesMut,
}

/// Whether a chunk can contain the message's body as it is.
fn is_native(message: &Message) -> bool {
    matches!(message.envelope.format(), Format::AMQP_10 | Format::STREAM_BATCH)
}

/// The number of chunk entries in a native message.
fn entries(message: &Message) -> u64 {
    let is_sub_batch = message.body.first().is_some_and(|byte| byte & 0x80 != 0);
    if is_sub_batch { 1 } else { message.span() }
}

impl Chunks {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Replaces the messages.
    pub(crate) fn fill(&mut self, messages: Vec<Stored>) {
        (self.messages, self.scratch) = (messages.into(), BytesMut::new());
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
        self.split_first(skipped);
        let &Stored { offset, time, .. } = self.messages.front()?;
        let (mut count, mut total, mut bytes, mut next) = (0, 0, 0, offset);
        for stored in &mut self.messages {
            let is_foreign = !is_native(&stored.message);
            if stored.offset != next || stored.time != time || (is_foreign && is_batch(&stored.message)) {
                break;
            }
            if is_foreign {
                convert(&mut stored.message, &mut self.scratch);
            }
            let entries = entries(&stored.message);
            bytes += MESSAGE_HEADER + stored.message.body.len();
            if count > 0 && (bytes > max_bytes || total + entries > u64::from(u16::MAX)) {
                break;
            }
            (count, total, next) = (count + 1, total + entries, stored.end());
        }
        let messages = (next.0 - offset.0) as u32;
        let header = ChunkHeader { entries: total as u16, messages, timestamp: time, first_offset: offset.0 };
        let parts = self.messages.drain(..count).map(|Stored { message, .. }| match message.envelope.format() {
            Format::AMQP_10 => ChunkPart::Message(message.body),
            _ => ChunkPart::Entries(message.body),
        });
        out.deliver(subscription, committed, header, parts);
        Some(header)
    }

    /// Replaces a leading batch of another protocol by its messages. Only one batch is decompressed at a time.
    fn split_first(&mut self, skipped: impl Fn(Offset, Malformed)) {
        let is_foreign_batch = |stored: &mut Stored| !is_native(&stored.message) && is_batch(&stored.message);
        while let Some(Stored { offset, time, message }) = self.messages.pop_front_if(is_foreign_batch) {
            let parts = warren_broker::heavy::unpack(&message, || batch::split(&message))
                .map_err(|error| skipped(offset, error));
            for (delta, message) in parts.unwrap_or_default().into_iter().rev() {
                self.messages.push_front(Stored { offset: Offset(offset.0 + u64::from(delta)), time, message });
            }
        }
    }
}

fn is_batch(message: &Message) -> bool {
    message.envelope.is_batch()
}

/// Converts a single message to AMQP 1.0, by way of the form in which AMQP 0-9-1 clients see it.
fn convert(message: &mut Message, scratch: &mut BytesMut) {
    warren_broker::delivery::prepare(message, None, scratch);
    scratch.reserve(message.weight() + 128);
    amqp10::encode_from_091(message, scratch);
    let body = scratch.split().freeze();
    let envelope = Envelope { format: Format::AMQP_10, ..Envelope::default() }.encode_into(scratch);
    *message = Message { envelope, body, ..Message::default() };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_ends_at_a_gap_at_another_time_and_at_its_size_limit() {
        let envelope = Envelope { format: Format::AMQP_10, ..Envelope::default() }.encode();
        let message = Message { envelope, body: "123456".into(), ..Message::default() };
        let stored = |(offset, time)| Stored { offset: Offset(offset), time, message: message.clone() };
        let (mut chunks, mut out) = (Chunks::default(), Output::default());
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
        let (mut chunks, skipped) = (Chunks::default(), std::cell::Cell::new(None));
        chunks.fill([(4, Format::KAFKA_BATCH, Some(2)), (6, Format::AMQP_10, None)].map(stored).into());
        let header = chunks.deliver(&mut Output::default(), 0, None, 30, |offset, _| skipped.set(Some(offset)));
        assert_eq!((skipped.get(), header.map(|header| header.first_offset)), (Some(Offset(4)), Some(6)));
    }
}
