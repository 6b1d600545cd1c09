//! Blocks: the encoding of consecutive messages in storage format 3.
//!
//! ```text
//! per message:
//!   repeats                   u8: 1 = the previous route, 2 = the previous envelope and properties
//!   exchange, routing key     unless repeated
//!   envelope, properties      unless repeated
//!   body
//! ```
//!
//! Each part is preceded by its length as a varint. A block has no header, and its first message repeats
//! nothing. Concatenated blocks are therefore a block, so a leader can append one without reading it.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::envelope::{self, EncodedEnvelope};
use crate::{Malformed, Message, varint};

const SAME_ROUTE: u8 = 1;
const SAME_HEADER: u8 = 2;

/// An upper bound for the size of a message in a block, in bytes.
#[must_use]
pub fn max_size(message: &Message) -> usize {
    message.weight() + message.envelope.as_bytes().len() + 16
}

/// Appends these messages to `out` as one block.
pub fn write<'a>(messages: impl IntoIterator<Item = &'a Message>, out: &mut BytesMut) {
    let mut last: Option<&Message> = None;
    for message in messages {
        let Message { exchange, routing_key, envelope, properties, body } = message;
        let same_route = last.is_some_and(|last| message.has_route_of(last));
        let same_header = last.is_some_and(|last| message.has_header_of(last));
        out.put_u8((u8::from(same_route) * SAME_ROUTE) | (u8::from(same_header) * SAME_HEADER));
        if !same_route {
            varint::put_bytes(out, exchange);
            varint::put_bytes(out, routing_key);
        }
        if !same_header {
            varint::put_bytes(out, envelope.as_bytes());
            varint::put_bytes(out, properties);
        }
        varint::put_bytes(out, body);
        last = Some(message);
    }
}

/// Encoded messages that a leader can append without reading them. Each has an envelope without a sender, and
/// occupies one offset.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Block {
    bytes: Bytes,
    messages: u64,
    is_special: bool,
}

impl Block {
    /// Encodes the messages; `None` if one of them does not qualify.
    #[must_use]
    pub fn encode<'a>(messages: impl Iterator<Item = &'a Message> + Clone) -> Option<Self> {
        let mut block = Self { bytes: Bytes::new(), messages: 0, is_special: false };
        let mut size = 0;
        for message in messages.clone() {
            block.count(message.envelope.as_bytes())?;
            size += max_size(message);
        }
        let mut out = BytesMut::with_capacity(size);
        write(messages, &mut out);
        Some(Self { bytes: out.freeze(), ..block })
    }

    /// Checks the lengths and envelopes in the result of [`Self::into_bytes`].
    ///
    /// # Errors
    /// If the bytes are not a block of messages that qualify.
    pub fn parse(bytes: Bytes) -> Result<Self, Malformed> {
        let mut block = Self { bytes: Bytes::new(), messages: 0, is_special: false };
        for row in Rows::new(&bytes) {
            block.count(row?.envelope).ok_or(Malformed("a message in a block needs its leader's attention"))?;
        }
        Ok(Self { bytes, ..block })
    }

    #[inline]
    fn count(&mut self, encoded: &[u8]) -> Option<()> {
        self.messages += 1;
        self.is_special |= envelope::is_special(encoded);
        (!encoded.is_empty() && envelope::span(encoded) == 1 && !envelope::has_sender(encoded)).then_some(())
    }

    /// The number of messages.
    #[must_use]
    pub const fn messages(&self) -> u64 {
        self.messages
    }

    /// Whether any of them [is special](EncodedEnvelope::is_special).
    #[must_use]
    pub const fn is_special(&self) -> bool {
        self.is_special
    }

    /// The encoding.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The encoding.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Decodes the messages, and pairs them with the sequence numbers in these inclusive ranges.
    #[must_use]
    pub fn numbered(&self, runs: &[(u64, u64)]) -> Vec<(u64, Message)> {
        let messages = Rows::new(&self.bytes).flatten().map(|row| row.message(&self.bytes));
        runs.iter().flat_map(|(first, last)| *first..=*last).zip(messages).collect()
    }
}

/// A message in an encoded buffer.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs, reason = "named as in Message")]
pub struct Row<'a> {
    pub exchange: &'a [u8],
    pub routing_key: &'a [u8],
    pub envelope: &'a [u8],
    pub properties: &'a [u8],
    pub body: &'a [u8],
}

impl Row<'_> {
    /// See [`Message::weight`].
    #[inline]
    #[must_use]
    pub fn weight(&self) -> usize {
        self.exchange.len() + self.routing_key.len() + self.properties.len() + self.body.len()
    }

    /// See [`Message::span`].
    #[inline]
    #[must_use]
    pub fn span(&self) -> u32 {
        envelope::span(self.envelope)
    }

    /// The message, as slices of the buffer.
    ///
    /// # Panics
    /// If the row was read from another buffer.
    #[inline]
    #[must_use]
    pub fn message(&self, buffer: &Bytes) -> Message {
        Message {
            exchange: buffer.slice_ref(self.exchange),
            routing_key: buffer.slice_ref(self.routing_key),
            envelope: EncodedEnvelope::from_slice_of(buffer, self.envelope),
            properties: buffer.slice_ref(self.properties),
            body: buffer.slice_ref(self.body),
        }
    }
}

/// Iterates over the messages of a block, and ends after the first error.
#[derive(Debug)]
pub struct Rows<'a> {
    rest: &'a [u8],
    last: Option<Row<'a>>,
}

impl<'a> Rows<'a> {
    /// Starts at the block's first message.
    #[must_use]
    pub fn new(block: &'a [u8]) -> Self {
        Self { rest: block, last: None }
    }

    #[inline]
    fn read(&mut self, repeats: u8) -> Result<Row<'a>, Malformed> {
        let mut row = match self.last {
            _ if repeats > SAME_ROUTE | SAME_HEADER => return Err(Malformed("unknown flags of a message")),
            None if repeats != 0 => return Err(Malformed("the first message repeats another")),
            last => last.unwrap_or_default(),
        };
        if repeats & SAME_ROUTE == 0 {
            row.exchange = varint::take_bytes(&mut self.rest)?;
            row.routing_key = varint::take_bytes(&mut self.rest)?;
        }
        if repeats & SAME_HEADER == 0 {
            row.envelope = varint::take_bytes(&mut self.rest)?;
            row.properties = varint::take_bytes(&mut self.rest)?;
        }
        row.body = varint::take_bytes(&mut self.rest)?;
        Ok(*self.last.insert(row))
    }
}

impl<'a> Iterator for Rows<'a> {
    type Item = Result<Row<'a>, Malformed>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let repeats = *self.rest.split_off_first()?;
        Some(self.read(repeats).inspect_err(|_| self.rest = &[]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::envelope::tests::{bytes, envelope};

    fn messages() -> impl Strategy<Value = Vec<Message>> {
        let envelope = prop_oneof![Just(EncodedEnvelope::default()), envelope().prop_map(|it| it.encode())];
        let key = prop_oneof![Just(Bytes::new()), Just(Bytes::from(vec![b'k'; 65_535]))];
        let message = (bytes(2), key, envelope, bytes(2), bytes(200));
        let message = message.prop_map(|(exchange, routing_key, envelope, properties, body)| Message {
            exchange,
            routing_key,
            envelope,
            properties,
            body,
        });
        vec(message, 0..6)
    }

    fn read(block: &Bytes) -> Result<Vec<Message>, Malformed> {
        Rows::new(block).map(|row| Ok(row?.message(block))).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn concatenated_blocks_are_a_block(first in messages(), second in messages()) {
            let mut out = BytesMut::new();
            write(&first, &mut out);
            write(&second, &mut out);
            let all = [first, second].concat();
            prop_assert!(out.len() <= all.iter().map(max_size).sum());
            prop_assert_eq!(read(&out.freeze()), Ok(all));
        }

        #[test]
        fn a_block_takes_only_messages_that_need_no_decision(messages in messages()) {
            let qualifies = |it: &Message| {
                !it.envelope.is_missing() && it.span() == 1 && it.envelope.clone().take_sender().is_none()
            };
            let mut out = BytesMut::new();
            write(&messages, &mut out);
            let block = Block::encode(messages.iter());
            prop_assert_eq!(block.is_some(), messages.iter().all(qualifies));
            prop_assert_eq!(&Block::parse(out.freeze()).ok(), &block);
            if let Some(block) = block {
                prop_assert_eq!(block.is_special(), messages.iter().any(|it| it.envelope.is_special()));
                let numbers = [3, 4].into_iter().chain(7..);
                prop_assert_eq!(block.numbered(&[(3, 4), (7, 20)]), numbers.zip(messages).collect::<Vec<_>>());
            }
        }

        #[test]
        fn a_truncated_block_is_an_error_or_a_prefix(messages in messages(), cut in 1usize..300) {
            let mut out = BytesMut::new();
            write(&messages, &mut out);
            out.truncate(out.len().saturating_sub(cut));
            if let Ok(read) = read(&out.freeze()) {
                prop_assert!(messages.starts_with(&read) && (read.len() < messages.len() || read.is_empty()));
            }
        }
    }

    /// These bytes are part of storage format 3.
    #[test]
    fn a_repeated_route_and_header_are_stored_once() {
        let message = |body: &'static str| Message::bare("x".into(), "k".into(), "p".into(), body.into());
        let mut out = BytesMut::new();
        write(&[message("a"), message("b")], &mut out);
        assert_eq!(out[..], *b"\0\x01x\x01k\0\x01p\x01a\x03\x01b");
        assert!(read(&out.freeze().slice(10..)).is_err());
    }
}
