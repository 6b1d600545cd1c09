//! The records of backups. Files hold only messages and the states of queues. In a stream between a node and who makes the
//! backup there are also notes, and before the records of a queue it is said which one it is.
//!
//! A record is the length of its content, a CRC-32C of it (both u32), and the content, whose first octet
//! is the kind. Numbers are little endian. Every later version has to read these files.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_message::Message;
use warren_message::block::{self, Rows};
use warren_replication::saved_state::SavedState;
use warren_replication::stream_state::StreamState;
use warren_replication::types::{Offset, QueueId};

const HEAD: usize = 8;

const MESSAGE: u8 = 1;
const QUEUE: u8 = 2;
const NOTE: u8 = 3;
/// A message that needs its envelope, as a block of one. Other messages are stored bare, so that earlier
/// releases can read them.
const BLOCK: u8 = 4;
const STATE: u8 = 5;
const SAVED_STATE: u8 = 6;

/// A record.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// A message.
    Message(Saved),
    /// The producers and positions of a stream, or a part of them. It follows the stream's messages.
    State(StreamState),
    /// The states of a queue's messages, and its deduplication keys. A restore needs it before the messages.
    SavedState(SavedState),
    /// The records that follow are about this queue.
    Queue(QueueId),
    /// Something to know about the stream.
    Note(Note),
}

/// A message with its place in its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    /// Its number in the queue.
    pub offset: Offset,
    /// When the queue took it, in milliseconds since 1970. In the waiting room of a delayed-message
    /// exchange: when it is due.
    pub time: u64,
    /// The message.
    pub message: Message,
}

/// What is said in a stream beside messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Note {
    /// What the backup is of. The first record of the stream from the cluster.
    Plan(Value),
    /// A node has kept the moment. Its first record.
    Begun,
    /// All messages of the present queue were read.
    Read {
        /// The number of the next message that the queue takes.
        next: u64,
        /// The first and last numbers of messages that should be there and cannot be read.
        missing: Vec<(u64, u64)>,
        /// A stream's [`Record::State`] records. They are part of this note so that earlier releases ignore them.
        #[serde(default, skip_serializing_if = "Vec::is_empty", with = "as_base64")]
        state: Vec<u8>,
        /// The same for the queue's [`Record::SavedState`].
        #[serde(default, skip_serializing_if = "Vec::is_empty", with = "as_base64")]
        saved_state: Vec<u8>,
    },
    /// The present queue could not be read.
    Failed(String),
    /// Nothing is missing from this stream. Its last record.
    Over,
    /// The stream breaks off here, for this reason.
    Broken(String),
}

mod as_base64 {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(from)?).map_err(serde::de::Error::custom)
    }
}

/// Why bytes are not a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// They have changed since they were written.
    #[error("it was changed or damaged: its checksum is wrong")]
    Checksum,
    /// They were written by a later version.
    #[error("it was written by a later version of Warren (kind {0})")]
    Kind(u8),
    /// The checksum is right, and the content makes no sense.
    #[error("it is malformed")]
    Malformed,
}

impl Record {
    /// Adds the encoded record.
    pub fn encode(&self, out: &mut BytesMut) {
        frame(out, |out| match self {
            Self::Message(saved) => saved.write(saved.message.fits_bare(), out),
            Self::SavedState(state) => {
                out.put_u8(SAVED_STATE);
                state.encode(out);
            }
            Self::State(state) => {
                out.put_u8(STATE);
                state.encode(out);
            }
            Self::Queue(queue) => {
                out.put_u8(QUEUE);
                out.put_u64_le(queue.0);
            }
            Self::Note(note) => {
                out.put_u8(NOTE);
                // JSON of these types cannot fail.
                out.put_slice(&serde_json::to_vec(note).unwrap_or_default());
            }
        });
    }
}

/// Adds a record with the content that `write` appends.
fn frame(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_bytes(0, HEAD);
    write(out);
    let content = start + HEAD;
    let length = ((out.len() - content) as u32).to_le_bytes();
    let checksum = crc_fast::crc32_iscsi(&out[content..]).to_le_bytes();
    out[start..start + 4].copy_from_slice(&length);
    out[start + 4..content].copy_from_slice(&checksum);
}

impl Saved {
    /// The offsets that it occupies; several if it is a batch.
    #[must_use]
    pub fn offsets(&self) -> std::ops::Range<u64> {
        self.offset.0..self.offset.0.saturating_add(self.message.span())
    }

    /// Adds its record, with the envelope even if the properties could imply one.
    pub fn encode_with_envelope(&self, out: &mut BytesMut) {
        frame(out, |out| self.write(false, out));
    }

    fn write(&self, is_bare: bool, out: &mut BytesMut) {
        let Self { offset, time, message: Message { exchange, routing_key, properties, body, .. } } = self;
        out.reserve(HEAD + 32 + self.message.weight());
        out.put_u8(if is_bare { MESSAGE } else { BLOCK });
        out.put_u64_le(offset.0);
        out.put_u64_le(*time);
        if !is_bare {
            return block::write([&self.message], out);
        }
        for short in [exchange, routing_key] {
            out.put_u8(short.len() as u8);
            out.put_slice(short);
        }
        out.put_u32_le(properties.len() as u32);
        out.put_slice(properties);
        out.put_slice(body);
    }

    fn decode_block(mut from: Bytes) -> Option<Self> {
        let (offset, time) = (Offset(number(&mut from)?), number(&mut from)?);
        Some(Self { offset, time, message: Rows::new(&from).next()?.ok()?.message(&from) })
    }

    fn decode(mut from: Bytes) -> Option<Self> {
        let (offset, time) = (Offset(number(&mut from)?), number(&mut from)?);
        let mut short = || {
            let length = usize::from(*from.first()?);
            part(&mut from, 1)?;
            part(&mut from, length)
        };
        let (exchange, routing_key) = (short()?, short()?);
        let length = u32::from_le_bytes(*part(&mut from, 4)?.first_chunk()?) as usize;
        let properties = part(&mut from, length)?;
        Some(Self { offset, time, message: Message::bare(exchange, routing_key, properties, from) })
    }
}

fn part(from: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= from.len()).then(|| from.split_to(length))
}

fn number(from: &mut Bytes) -> Option<u64> {
    part(from, 8)?.first_chunk().map(|octets| u64::from_le_bytes(*octets))
}

/// Takes the first record off a buffer, still encoded; `None` if it is not complete yet.
///
/// # Errors
/// [`FormatError::Checksum`]. That record is taken off as well, and the next one may be whole.
pub fn take(buffer: &mut BytesMut) -> Result<Option<Bytes>, FormatError> {
    let Some(head) = buffer.first_chunk::<HEAD>() else { return Ok(None) };
    let [a, b, c, d, checksum @ ..] = *head;
    let end = HEAD + u32::from_le_bytes([a, b, c, d]) as usize;
    if buffer.len() < end {
        return Ok(None);
    }
    let record = buffer.split_to(end).freeze();
    if crc_fast::crc32_iscsi(&record[HEAD..]) != u32::from_le_bytes(checksum) {
        return Err(FormatError::Checksum);
    }
    Ok(Some(record))
}

/// Decodes a record that [`take`] has returned.
///
/// # Errors
/// [`FormatError`]: its kind is not known, or it makes no sense.
pub fn decode(mut record: Bytes) -> Result<Record, FormatError> {
    let kind = *record.get(HEAD).ok_or(FormatError::Malformed)?;
    let mut content = record.split_off(HEAD + 1);
    let decoded = match kind {
        MESSAGE => Saved::decode(content).map(Record::Message),
        BLOCK => Saved::decode_block(content).map(Record::Message),
        STATE => StreamState::decode(&content).ok().map(Record::State),
        SAVED_STATE => SavedState::decode(&content).ok().map(Record::SavedState),
        QUEUE => number(&mut content).map(|queue| Record::Queue(QueueId(queue))),
        NOTE => serde_json::from_slice(&content).ok().map(Record::Note),
        other => return Err(FormatError::Kind(other)),
    };
    decoded.ok_or(FormatError::Malformed)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;
    use warren_message::{Envelope, Format};

    use super::*;

    fn octets(most: usize) -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..most).prop_map(Bytes::from)
    }

    prop_compose! {
        fn saved()(
            offset in any::<u64>(), time in any::<u64>(), exchange in octets(256), routing_key in octets(400), format in 0..3u8,
            properties in octets(400), body in octets(2_000),
        ) -> Record {
            let mut message = Message::bare(exchange, routing_key, properties, body);
            if format > 0 {
                message.envelope = Envelope { format: Format(format), ..Envelope::default() }.encode();
            }
            Record::Message(Saved { offset: Offset(offset), time, message })
        }
    }

    fn record() -> impl Strategy<Value = Record> {
        let missing = proptest::collection::vec((any::<u64>(), any::<u64>()), 0..4);
        prop_oneof![
            saved(),
            any::<u64>().prop_map(|queue| Record::Queue(QueueId(queue))),
            (any::<u64>(), missing, any::<Vec<u8>>()).prop_map(|(next, missing, state)| Record::Note(Note::Read {
                next,
                missing,
                saved_state: state.clone(),
                state
            })),
            Just(Record::State(StreamState::default())),
            Just(Record::SavedState(SavedState::default())),
            any::<String>().prop_map(|why| Record::Note(Note::Failed(why))),
            Just(Record::Note(Note::Plan(json!({"a": [1, null]})))),
            Just(Record::Note(Note::Over)),
        ]
    }

    fn encode(records: &[Record]) -> BytesMut {
        let mut buffer = BytesMut::new();
        records.iter().for_each(|record| record.encode(&mut buffer));
        buffer
    }

    proptest! {
        /// Records come back in whatever pieces they arrive.
        #[test]
        fn records_come_back(records in proptest::collection::vec(record(), 0..6), piece in 1usize..700) {
            let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
            for piece in encode(&records).chunks(piece) {
                buffer.extend_from_slice(piece);
                while let Some(record) = take(&mut buffer).unwrap() {
                    found.push(decode(record).unwrap());
                }
            }
            prop_assert_eq!(found, records);
            prop_assert!(buffer.is_empty());
        }

        /// A flipped bit in a record's content costs that record, and nothing else.
        #[test]
        fn damage_is_noticed_and_stays_where_it_is(
            records in proptest::collection::vec(record(), 1..6), place in any::<(prop::sample::Index, prop::sample::Index)>(),
        ) {
            let nth = place.0.index(records.len());
            let start = encode(&records[..nth]).len();
            let end = encode(&records[..=nth]).len();
            let mut buffer = encode(&records);
            // Not in the length.
            let bit = 32 + place.1.index((end - start - 4) * 8);
            buffer[start + bit / 8] ^= 1 << (bit % 8);
            for (other, record) in records.into_iter().enumerate() {
                match take(&mut buffer) {
                    Err(error) => prop_assert_eq!((other, error), (nth, FormatError::Checksum)),
                    Ok(found) => prop_assert_eq!(decode(found.unwrap()), Ok(record)),
                }
            }
        }

        #[test]
        fn garbage_never_panics(octets in proptest::collection::vec(any::<u8>(), 0..100), kind in 0u8..7) {
            let mut buffer = BytesMut::from(&octets[..]);
            while let Ok(Some(record)) = take(&mut buffer) {
                let _ = decode(record);
            }
            // With a right checksum, so that the rest is reached, too.
            let _ = decode([&[0; HEAD], &[kind][..], &octets].concat().into());
        }
    }

    #[test]
    fn a_record_of_a_later_version_is_refused_by_name() {
        assert_eq!(decode(Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 0, 9])), Err(FormatError::Kind(9)));
        assert_eq!(decode(Bytes::new()), Err(FormatError::Malformed));
    }
}
