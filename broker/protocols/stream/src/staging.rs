//! Collects a publisher's entries into the messages that its stream stores.
//!
//! Consecutive messages with the same filter value become one batch, whose body is already encoded as a chunk needs it.
//! Replication, storage and delivery then cost per batch, not per message. A named publisher's batch
//! [lists its publishing IDs](Message::has_sequences), because the leader deduplicates each message.

use bytes::{BufMut, Bytes, BytesMut};
use warren_message::{Annotations, Envelope, Format, Message, Producer, Sender};
use warren_stream::Published;
use warren_stream::entry::MESSAGE_HEADER;

use crate::chunks::MAX_ENTRIES;

/// The maximum size of a batch of messages. It limits how much a consumer receives from before its offset.
const MAX_BATCH: usize = 64 << 10;
/// The number of offsets from which staged entries must be appended before further ones are added.
const FULL: u64 = 1 << 19;

#[derive(Debug, Default)]
pub(crate) struct Staging {
    stream: Bytes,
    /// The publisher's name; empty if it has none.
    reference: Bytes,
    /// Set if a leader of an earlier release may have to deduplicate the messages, which it does only one by one.
    keeps_separate: bool,
    max_batch: usize,
    messages: Vec<Message>,
    publishing_ids: Vec<u64>,
    offsets: u64,
    /// The entries of the unfinished batch, their number and their filter value.
    batch: BytesMut,
    batch_size: u32,
    filter_value: Bytes,
    /// The publishing IDs of a named publisher's unfinished batch.
    sequences: BytesMut,
    envelopes: BytesMut,
}

impl Staging {
    /// The stream rejects stored messages of more than `max_message_size` bytes.
    pub(crate) fn new(stream: &str, reference: &str, max_message_size: usize, has_named_batches: bool) -> Self {
        let [stream, reference] = [stream, reference].map(|name| Bytes::copy_from_slice(name.as_bytes()));
        let keeps_separate = !reference.is_empty() && !has_named_batches;
        Self { stream, reference, keeps_separate, max_batch: MAX_BATCH.min(max_message_size), ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.publishing_ids.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.offsets >= FULL
    }

    /// Prepares for a frame with this many entries and bytes.
    pub(crate) fn reserve(&mut self, entries: usize, bytes: usize) {
        self.publishing_ids.reserve(entries);
        self.batch.reserve(bytes);
        self.sequences.reserve(if self.reference.is_empty() { 0 } else { entries * size_of::<u64>() });
    }

    #[inline]
    pub(crate) fn add(&mut self, Published { publishing_id, filter_value, entry }: Published<'_>) {
        let is_alone = entry.sub_batch.is_some() || self.keeps_separate;
        let is_named = !self.reference.is_empty();
        let is_repeated = is_named && self.publishing_ids.last().is_some_and(|last| publishing_id <= *last);
        // The lengths are compared first, because most filter values are empty and `memcmp` is slow for those.
        let has_same_value = filter_value.len() == self.filter_value.len()
            && (filter_value.is_empty() || filter_value == self.filter_value);
        let has_room = self.batch.len() + entry.encoded.len() <= self.max_batch && self.batch_size < MAX_ENTRIES;
        if is_alone || !has_same_value || !has_room || is_repeated {
            self.finish_batch(false);
        }
        if !has_same_value {
            self.filter_value = Bytes::copy_from_slice(filter_value);
        }
        self.publishing_ids.push(publishing_id);
        self.offsets += u64::from(entry.messages());
        self.batch.put_slice(entry.encoded);
        self.batch_size += entry.messages();
        if is_named {
            self.sequences.put_u64(publishing_id);
        }
        if is_alone {
            self.finish_batch(entry.sub_batch.is_some());
        }
    }

    /// Turns the unfinished batch into a message. Its last entry is the one that was added last.
    fn finish_batch(&mut self, is_sub_batch: bool) {
        let size = std::mem::take(&mut self.batch_size);
        if size == 0 {
            return;
        }
        let body = self.batch.split().freeze();
        let (format, batch, body) = match size == 1 && !is_sub_batch {
            true => (Format::AMQP_10, None, body.slice(MESSAGE_HEADER..)),
            false => (Format::STREAM_BATCH, Some(size), body),
        };
        let sequence = self.publishing_ids.last().copied().unwrap_or(0);
        let properties = if size > 1 && !is_sub_batch { self.sequences.split().freeze() } else { Bytes::new() };
        self.sequences.clear();
        let non_empty = |bytes: &Bytes| (!bytes.is_empty()).then(|| bytes.clone());
        let producer = non_empty(&self.reference).map(|name| Producer { name, epoch: 0, sequence, allows_gaps: true });
        let sender = Sender { producer, ..Sender::default() };
        let annotations = Annotations { filter_value: non_empty(&self.filter_value), sender, ..Annotations::default() };
        let envelope = Envelope { format, batch, annotations, ..Envelope::default() }.encode_into(&mut self.envelopes);
        self.messages.push(Message {
            routing_key: self.stream.clone(),
            envelope,
            properties,
            body,
            ..Message::default()
        });
    }

    /// Takes the messages to append, and the publishing IDs that they confirm.
    pub(crate) fn take(&mut self) -> (Vec<Message>, Vec<u64>) {
        self.finish_batch(false);
        // An idle publisher must not keep a buffer.
        self.batch = BytesMut::new();
        self.sequences = BytesMut::new();
        self.offsets = 0;
        (std::mem::take(&mut self.messages), std::mem::take(&mut self.publishing_ids))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_stream::entry::entries;

    use super::*;

    const MESSAGE: &[u8] = b"\0\0\0\x02hi";
    const SUB_BATCH: &[u8] = b"\x90\0\x05\0\0\0\x40\0\0\0\x01z";

    /// The span, the size and the sequence number of each stored message.
    fn stage(reference: &str, has_named_batches: bool, published: &[(&[u8], &str)]) -> Vec<(u64, usize, Option<u64>)> {
        let mut staging = Staging::new("s", reference, 3 * MESSAGE.len(), has_named_batches);
        for (publishing_id, (encoded, filter_value)) in (10..).zip(published) {
            let entry = entries(encoded).next().unwrap().unwrap();
            staging.add(Published { publishing_id, filter_value: filter_value.as_bytes(), entry });
        }
        let (messages, publishing_ids) = staging.take();
        assert_eq!((publishing_ids.len(), staging.is_empty()), (published.len(), true));
        let sequence = |message: &Message| Some(message.envelope.decode()?.annotations.sender.producer?.sequence);
        messages.iter().map(|message| (message.span(), message.body.len(), sequence(message))).collect()
    }

    #[test]
    fn a_batch_ends_at_its_size_limit_at_a_sub_batch_and_at_another_filter_value() {
        let plain = (MESSAGE, "");
        let stored =
            stage("", false, &[plain, plain, plain, plain, (SUB_BATCH, ""), plain, (MESSAGE, "a"), (MESSAGE, "a")]);
        assert_eq!(stored, [(3, 18, None), (1, 2, None), (5, 12, None), (1, 2, None), (2, 12, None)]);
    }

    #[test]
    fn a_batch_of_tiny_messages_fits_into_a_chunk() {
        let mut staging = Staging::new("s", "", usize::MAX, true);
        let entry = entries(MESSAGE).next().unwrap().unwrap();
        (0..5000).for_each(|publishing_id| staging.add(Published { publishing_id, filter_value: b"", entry }));
        assert_eq!(staging.take().0.iter().map(Message::span).collect::<Vec<_>>(), [4096, 904]);
    }

    #[test]
    fn a_named_publisher_has_batches_only_when_all_nodes_can_deduplicate_them() {
        let published = [(MESSAGE, ""), (MESSAGE, ""), (SUB_BATCH, "")];
        assert_eq!(stage("p", false, &published), [(1, 2, Some(10)), (1, 2, Some(11)), (5, 12, Some(12))]);
        assert_eq!(stage("p", true, &published), [(2, 12, Some(11)), (5, 12, Some(12))]);
    }
}
