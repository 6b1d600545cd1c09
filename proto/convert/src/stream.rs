//! Messages and batches of the stream protocol.
//!
//! The body of a [`Format::STREAM_BATCH`] is a sequence of [entries](warren_stream::entry), exactly as a chunk delivers
//! them: either one sub-batch, or messages that a publisher sent in a row. Their offsets are implicit. When key compaction
//! removes some of them, the body becomes *sparse* (storage format 4), which no client receives:
//!
//! ```text
//! sparse    the header of a sub-batch with 0 messages, which `check` refuses from publishers; the compressed records
//! record    the distance from the batch's first offset (u32), size (u32), bytes
//! ```

use std::io::Read;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use warren_kafka::batch::MAX_DECOMPRESSED;
use warren_kafka::compression::{Compression, DecompressError, small_size};
use warren_message::{Envelope, Format, Malformed, Message};
use warren_stream::entry::{Entry, MESSAGE_HEADER, entries};

use crate::amqp10::{Delivered, encode_for_delivery};
use crate::batch::Single;

/// The length of a sub-batch's header, and the position of its uncompressed size.
const SUB_BATCH_HEADER: usize = 11;
const CLAIMED_SIZE: usize = 3;
/// How far a sub-batch may exceed its declared size. It covers the sizes and distances of all messages.
const TOLERANCE: usize = 1 << 20;
/// The largest message that is decompressed. Only sub-batches of releases before 0.4.0 can contain a larger one.
const MAX_MESSAGE: usize = 128 << 20;
/// The bytes that are decompressed at a time.
const BLOCK: usize = 4 << 20;

const MALFORMED: Malformed = Malformed("the entries of a stream batch do not match its size");
const UNKNOWN_CODEC: Malformed = Malformed("unknown compression of a sub-batch");
const CORRUPT: Malformed = Malformed("a sub-batch cannot be decompressed");
const EMPTY: Malformed = Malformed("a sub-batch has no messages");
const WRONG_SIZE: Malformed = Malformed("a sub-batch does not have the uncompressed size of its header");
const TOO_LARGE: Malformed = Malformed("a sub-batch has more than 64 MiB before compression");

/// Checks that all clients can read a published entry. It decompresses up to 64 MiB.
///
/// # Errors
/// The entry is a sub-batch that is empty or corrupt, has an unknown codec, exceeds 64 MiB, or does not match its count
/// or its uncompressed size. Without a codec that size is not checked, because clients do not decode by it.
#[inline]
pub fn check(entry: &Entry<'_>) -> Result<(), Malformed> {
    check_within(entry, MAX_DECOMPRESSED).unwrap_or(Err(TOO_LARGE))
}

/// Like [`check`], but returns `None` as soon as the entry turns out to be [large](crate::batch::is_large).
#[must_use]
pub fn check_if_small(entry: &Entry<'_>) -> Option<Result<(), Malformed>> {
    check_within(entry, small_size(entry.data.len()))
}

/// Returns `None` if the entry decompresses to more than `limit` bytes.
#[inline]
fn check_within(entry: &Entry<'_>, limit: usize) -> Option<Result<(), Malformed>> {
    let Some(header) = entry.sub_batch else { return Some(Ok(())) };
    Some(match Compression::from_code(header.codec) {
        _ if header.messages == 0 => Err(EMPTY),
        None => Err(UNKNOWN_CODEC),
        Some(Compression::None) => check_count(entry.data, header.messages),
        Some(_) if header.uncompressed_size as usize > MAX_DECOMPRESSED => Err(TOO_LARGE),
        Some(codec) => match codec.decompress(entry.data, limit) {
            Ok(messages) if messages.len() != header.uncompressed_size as usize => Err(WRONG_SIZE),
            Ok(messages) => check_count(&messages, header.messages),
            Err(DecompressError::Corrupt(..)) => Err(CORRUPT),
            Err(DecompressError::TooLarge(_)) => return None,
        },
    })
}

fn check_count(messages: &[u8], expected: u16) -> Result<(), Malformed> {
    let count = |count: usize, entry: Result<Entry<'_>, _>| entry.ok()?.sub_batch.is_none().then_some(count + 1);
    (entries(messages).try_fold(0, count) == Some(expected.into())).then_some(()).ok_or(MALFORMED)
}

/// Whether a chunk can contain the message's body as it is. Any other batch must be unpacked, and any other message
/// [encoded](encode).
#[inline]
#[must_use]
pub fn is_native(message: &Message) -> bool {
    match message.envelope.format() {
        // Earlier releases did not mark routed messages, but those of stream clients have neither an exchange nor a view.
        Format::AMQP_10 => {
            !message.envelope.is_routed() && message.exchange.is_empty() && message.properties.is_empty()
        }
        Format::STREAM_BATCH => message.envelope.skipped() == 0 && !is_sparse(message),
        _ => false,
    }
}

/// The [native](is_native) form of an AMQP 1.0 or a bare 0-9-1 message. Its annotations contain its route.
pub fn encode(message: Message, scratch: &mut BytesMut) -> Message {
    scratch.reserve(message.weight() + 128);
    let rest = encode_for_delivery(message, Delivered::default(), scratch);
    scratch.put_slice(&rest);
    let body = scratch.split().freeze();
    let envelope = Envelope { format: Format::AMQP_10, ..Envelope::default() }.encode_into(scratch);
    Message { envelope, body, ..Message::default() }
}

#[inline]
pub(crate) fn is_sparse(batch: &Message) -> bool {
    matches!(batch.body[..], [0x80..=0xff, 0, 0, ..])
}

/// The stored messages of a batch.
struct Packed {
    codec: Compression,
    data: Bytes,
    /// The size of the messages, as the publisher claims it.
    claimed: usize,
}

impl Packed {
    fn of(batch: &Message) -> Result<Self, Malformed> {
        let Some(&first @ 0x80..) = batch.body.first() else {
            return Ok(Self { codec: Compression::None, data: batch.body.clone(), claimed: batch.body.len() });
        };
        let mut claimed = batch.body.get(CLAIMED_SIZE..SUB_BATCH_HEADER).ok_or(MALFORMED)?;
        let codec = Compression::from_code((first >> 4) & 7).ok_or(UNKNOWN_CODEC)?;
        Ok(Self { codec, data: batch.body.slice(SUB_BATCH_HEADER..), claimed: claimed.get_u32() as usize })
    }
}

/// The AMQP 1.0 messages of a batch. It decompresses one block at a time, because releases before 0.4.0 have stored
/// sub-batches of any size.
pub(crate) struct Entries {
    template: Message,
    /// `None` if `buffer` has all the data.
    reader: Option<Box<dyn Read + Send + Sync>>,
    buffer: Bytes,
    is_sparse: bool,
    /// The lowest distance that the next message can have.
    next: u32,
    span: u32,
}

impl Entries {
    pub(crate) fn of(batch: &Message) -> Result<Self, Malformed> {
        let Packed { codec, data, claimed } = Packed::of(batch)?;
        let (reader, buffer): (Option<Box<dyn Read + Send + Sync>>, _) = match codec {
            Compression::None => (None, data),
            _ => {
                let limit = claimed.max(MAX_DECOMPRESSED).saturating_add(TOLERANCE);
                (Some(Box::new(codec.reader(data, limit).map_err(|_| CORRUPT)?)), Bytes::new())
            }
        };
        let annotations = batch.envelope().annotations;
        let envelope = Envelope { format: Format::AMQP_10, annotations, ..Envelope::default() }.encode();
        let template = Message { envelope, body: Bytes::new(), ..batch.clone() };
        Ok(Self { template, reader, buffer, is_sparse: is_sparse(batch), next: 0, span: batch.span() as u32 })
    }

    /// Whether the next `size` bytes exist. They are then in the buffer.
    fn has(&mut self, size: usize) -> Result<bool, Malformed> {
        if let Some(reader) = self.reader.as_mut().filter(|_| self.buffer.len() < size) {
            if size > MAX_MESSAGE {
                return Err(Malformed("a compressed message has more than 128 MiB"));
            }
            let mut block = self.buffer.to_vec();
            let wanted = size.max(BLOCK) - self.buffer.len();
            if reader.by_ref().take(wanted as u64).read_to_end(&mut block).map_err(|_| CORRUPT)? < wanted {
                self.reader = None;
            }
            self.buffer = block.into();
        }
        Ok(self.buffer.len() >= size)
    }

    fn number(&mut self) -> Result<u32, Malformed> {
        if self.has(MESSAGE_HEADER)? { Ok(self.buffer.get_u32()) } else { Err(MALFORMED) }
    }

    fn read(&mut self) -> Result<Option<Single>, Malformed> {
        if self.next == self.span || (self.is_sparse && !self.has(1)?) {
            return Ok(None);
        }
        let delta = if self.is_sparse { self.number()? } else { self.next };
        let size = self.number()? as usize;
        if !(self.next..self.span).contains(&delta) || !self.has(size)? {
            return Err(MALFORMED);
        }
        self.next = delta + 1;
        Ok(Some((delta, Message { body: self.buffer.split_to(size), ..self.template.clone() })))
    }
}

impl Iterator for Entries {
    type Item = Result<Single, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().inspect_err(|_| self.next = self.span).transpose()
    }
}

/// The sparse body with the messages whose distances `keep` accepts, in the batch's codec.
pub(crate) fn retain(batch: &Message, keep: &dyn Fn(u32) -> bool) -> Result<Bytes, Malformed> {
    let mut records = Vec::new();
    for single in Entries::of(batch)? {
        let (delta, Message { body, .. }) = single?;
        if keep(delta) {
            if records.len() + body.len() > MAX_DECOMPRESSED + TOLERANCE {
                return Err(TOO_LARGE);
            }
            records.put_u32(delta);
            records.put_u32(body.len() as u32);
            records.put_slice(&body);
        }
    }
    let codec = Packed::of(batch)?.codec;
    let data = codec.compress(&records).map_err(|_| Malformed("a sub-batch cannot be compressed"))?;
    let mut body = Vec::with_capacity(SUB_BATCH_HEADER + data.len());
    body.put_slice(&[0x80 | (codec as u8) << 4, 0, 0]);
    body.put_u32(records.len() as u32);
    body.put_u32(data.len() as u32);
    body.put_slice(&data);
    Ok(body.into())
}

/// See [`crate::batch::is_large`].
pub(crate) fn is_large(batch: &Message) -> bool {
    Packed::of(batch).is_ok_and(|Packed { codec, data, .. }| {
        codec != Compression::None
            && matches!(codec.decompress(&data, small_size(data.len())), Err(DecompressError::TooLarge(_)))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::batch;

    const ENTRIES: &[u8] = b"\0\0\0\x01a\0\0\0\x02bc\0\0\0\x01d";

    fn stored(span: u32, body: impl Into<Bytes>) -> Message {
        let envelope = Envelope { format: Format::STREAM_BATCH, batch: Some(span), ..Envelope::default() }.encode();
        Message { envelope, body: body.into(), ..Message::default() }
    }

    fn bodies(batch: &Message) -> Result<Vec<(u32, Bytes)>, Malformed> {
        batch::messages(batch).map(|single| single.map(|(delta, message)| (delta, message.body))).collect()
    }

    fn sub_batch(codec: Compression, claimed: usize, plain: &[u8]) -> Vec<u8> {
        let data = codec.compress(plain).unwrap();
        let [claimed, size] = [claimed, data.len()].map(|it| (it as u32).to_be_bytes());
        [&[0x80 | (codec as u8) << 4, 0, 3][..], &claimed, &size, &data].concat()
    }

    fn every_kind() -> impl Iterator<Item = Vec<u8>> {
        Compression::ALL.map(|codec| sub_batch(codec, ENTRIES.len(), ENTRIES)).into_iter().chain([ENTRIES.to_vec()])
    }

    #[test]
    fn every_kind_of_batch_splits_into_its_messages() {
        for body in every_kind() {
            let mut batch = stored(3, body.clone());
            assert!(is_native(&batch));
            assert_eq!(bodies(&batch), Ok(vec![(0, "a".into()), (1, "bc".into()), (2, "d".into())]));
            batch.skip_to(10, 12);
            assert_eq!((is_native(&batch), bodies(&batch)), (false, Ok(vec![(2, "d".into())])));
            assert_eq!(bodies(&stored(4, body)), Err(MALFORMED));
        }
    }

    #[test]
    fn messages_keep_their_offsets_when_others_are_removed() {
        for body in every_kind() {
            let once = stored(3, retain(&stored(3, body), &|delta| delta != 0).unwrap());
            assert_eq!(bodies(&once), Ok(vec![(1, "bc".into()), (2, "d".into())]));
            let twice = stored(3, retain(&once, &|delta| delta != 2).unwrap());
            assert_eq!(bodies(&twice), Ok(vec![(1, "bc".into())]));
            assert_eq!((is_native(&twice), batch::last_record(&twice)), (false, 1));
        }
    }

    #[test]
    fn a_stored_sub_batch_is_read_up_to_the_size_that_it_declares() {
        const SIZE: usize = 23 << 20;
        let plain = [&(SIZE as u32).to_be_bytes()[..], &vec![0; SIZE]].concat().repeat(3);
        let read = |claimed| {
            let body = sub_batch(Compression::Zstd, claimed, &plain);
            let is_admitted = check(&entries(&body).next().unwrap().unwrap()).is_ok();
            let sizes = batch::messages(&stored(3, body)).map(|single| single.map(|(_, message)| message.body.len()));
            (is_admitted, sizes.collect::<Vec<_>>())
        };
        assert_eq!(read(plain.len()), (false, vec![Ok(SIZE); 3]));
        assert_eq!(read(100), (false, vec![Ok(SIZE), Ok(SIZE), Err(MALFORMED)]));
    }

    #[test]
    fn unreadable_sub_batches_are_not_admitted() {
        let checked = |body: &[u8]| check(&entries(body).next().unwrap().unwrap());
        assert!(every_kind().all(|body| checked(&body).is_ok()));
        for codec in Compression::ALL {
            for plain in [&ENTRIES[..5], &ENTRIES[..ENTRIES.len() - 1], &ENTRIES.repeat(2)] {
                assert_eq!(checked(&sub_batch(codec, plain.len(), plain)), Err(MALFORMED), "{codec:?}");
            }
        }
        for codec in &Compression::ALL[1..] {
            let mut body = sub_batch(*codec, ENTRIES.len(), ENTRIES);
            body[SUB_BATCH_HEADER] ^= 0x40;
            assert_eq!(checked(&body), Err(CORRUPT), "{codec:?}");
            for claimed in [0, ENTRIES.len() - 1, ENTRIES.len() + 1] {
                assert_eq!(checked(&sub_batch(*codec, claimed, ENTRIES)), Err(WRONG_SIZE), "{codec:?}");
            }
        }
        assert_eq!(checked(&sub_batch(Compression::None, 0, ENTRIES)), Ok(()));
        assert_eq!(checked(b"\x80\0\0\0\0\0\0\0\0\0\0"), Err(EMPTY));
        assert_eq!(checked(b"\xf0\0\x01\0\0\0\0\0\0\0\0"), Err(UNKNOWN_CODEC));
    }
}
