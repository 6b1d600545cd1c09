//! Batches of the stream protocol.
//!
//! The body of a [`Format::STREAM_BATCH`] is a sequence of [entries](warren_stream::entry), exactly as a chunk delivers
//! them: either one sub-batch, or messages that a publisher sent in a row.

use bytes::Bytes;
use warren_kafka::compression::{Compression, DecompressError, small_size};
use warren_message::{Envelope, Format, Malformed, Message};
use warren_stream::entry::{Entry, entries};

/// The maximum size of a sub-batch after decompression.
const MAX_DECOMPRESSED: usize = 32 << 20;
const MALFORMED: Malformed = Malformed("the entries of a stream batch do not match its size");

/// The AMQP 1.0 messages of a batch, each with the distance of its offset from the batch's first.
pub(crate) fn split(batch: &Message) -> Result<Vec<(u32, Message)>, Malformed> {
    let plain = match entries(&batch.body).next() {
        Some(Ok(Entry { sub_batch: Some(header), data, .. })) if header.codec == 0 => batch.body.slice_ref(data),
        Some(Ok(Entry { sub_batch: Some(header), data, .. })) => {
            let codec = Compression::from_code(header.codec).ok_or(Malformed("unknown compression of a sub-batch"))?;
            let plain = codec.decompress(data, MAX_DECOMPRESSED);
            Bytes::from(plain.map_err(|_| Malformed("a sub-batch is corrupt or too large to decompress"))?)
        }
        _ => batch.body.clone(),
    };
    let annotations = batch.envelope.decode().unwrap_or_default().annotations;
    let envelope = Envelope { format: Format::AMQP_10, annotations, ..Envelope::default() }.encode();
    let template = Message { envelope, body: Bytes::new(), ..batch.clone() };
    let mut entries = entries(&plain);
    let message = |delta| match entries.next() {
        Some(Ok(Entry { sub_batch: None, data, .. })) => {
            Ok((delta, Message { body: plain.slice_ref(data), ..template.clone() }))
        }
        _ => Err(MALFORMED),
    };
    (0..batch.span() as u32).map(message).collect()
}

/// See [`crate::batch::is_large`].
pub(crate) fn is_large(batch: &Message) -> bool {
    let Some(Ok(Entry { sub_batch: Some(header), data, .. })) = entries(&batch.body).next() else { return false };
    let codec = Compression::from_code(header.codec).filter(|codec| *codec != Compression::None);
    codec.is_some_and(|codec| {
        matches!(codec.decompress(data, small_size(data.len())), Err(DecompressError::TooLarge(_)))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const ENTRIES: &[u8] = b"\0\0\0\x01a\0\0\0\x02bc";

    fn bodies(span: u32, body: Vec<u8>) -> Result<Vec<(u32, Bytes)>, Malformed> {
        let envelope = Envelope { format: Format::STREAM_BATCH, batch: Some(span), ..Envelope::default() }.encode();
        let messages = split(&Message { envelope, body: body.into(), ..Message::default() })?;
        Ok(messages.into_iter().map(|(delta, message)| (delta, message.body)).collect())
    }

    fn sub_batch(codec: Compression, plain: &[u8]) -> Vec<u8> {
        let data = codec.compress(plain).unwrap();
        [&[0x80 | (codec as u8) << 4, 0, 2, 0, 0, 0, 11][..], &(data.len() as u32).to_be_bytes(), &data].concat()
    }

    #[test]
    fn every_kind_of_batch_splits_into_its_messages() {
        for body in Compression::ALL.map(|codec| sub_batch(codec, ENTRIES)).into_iter().chain([ENTRIES.to_vec()]) {
            assert_eq!(bodies(2, body.clone()), Ok(vec![(0, "a".into()), (1, "bc".into())]));
            assert_eq!(bodies(3, body), Err(MALFORMED));
        }
    }

    #[test]
    fn decompression_is_bounded() {
        assert!(bodies(2, sub_batch(Compression::Zstd, &vec![0; MAX_DECOMPRESSED + 1])).is_err());
    }
}
