//! The record format of backups. Files hold only messages and queue states. The stream from a node to the backup client
//! also has notes, and a [`Record::Queue`] before the records of each queue.
//!
//! A record consists of the length of its content, the content's CRC-32C (both u32), and the content, whose first byte
//! is the kind. Numbers are little endian. Every later version must be able to read these files.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_message::Message;
use warren_message::block::{self, Rows};
use warren_replication::saved_state::SavedState;
use warren_replication::stream_state::StreamState;
use warren_types::{Offset, QueueId};

const HEADER_LEN: usize = 8;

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
    /// The following records belong to this queue.
    Queue(QueueId),
    /// A control record of the stream.
    Note(Note),
}

/// A message with its offset and time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    /// Its offset in the queue.
    pub offset: Offset,
    /// When the queue received it, in milliseconds since 1970. In a delay queue, the time when it is due.
    pub time: u64,
    /// The message.
    pub message: Message,
}

/// A control record of a backup stream. The variant and field names are part of the wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Note {
    /// The scope of the backup. This is the first record of the cluster's stream.
    Plan(Value),
    /// A node has taken its snapshot. This is the node's first record.
    Begun,
    /// All messages of the current queue were read.
    Read {
        /// The offset of the queue's next message.
        next: u64,
        /// The inclusive offset ranges of live messages that could not be read.
        missing: Vec<(u64, u64)>,
        /// A stream's [`Record::State`] records. They are part of this note so that earlier releases ignore them.
        #[serde(default, skip_serializing_if = "Vec::is_empty", with = "as_base64")]
        state: Vec<u8>,
        /// The same for the queue's [`Record::SavedState`].
        #[serde(default, skip_serializing_if = "Vec::is_empty", with = "as_base64")]
        saved_state: Vec<u8>,
    },
    /// The current queue could not be read.
    Failed(String),
    /// The stream is complete. This is its last record.
    Over,
    /// The stream was aborted, for this reason.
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

/// Why a record cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The record has changed since it was written.
    #[error("it was changed or damaged: its checksum is wrong")]
    Checksum,
    /// The record was written by a later version.
    #[error("it was written by a later version of Warren (kind {0})")]
    Kind(u8),
    /// The checksum is correct, but the content is invalid.
    #[error("it is malformed")]
    Malformed,
}

impl Record {
    /// Appends the encoded record to `out`.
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
                // Serializing these types cannot fail.
                out.put_slice(&serde_json::to_vec(note).unwrap_or_default());
            }
        });
    }
}

/// Adds a record with the content that `write` appends.
fn frame(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_bytes(0, HEADER_LEN);
    write(out);
    let content = start + HEADER_LEN;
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
        out.reserve(HEADER_LEN + 32 + self.message.weight());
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
        let offset = Offset(number(&mut from)?);
        let time = number(&mut from)?;
        Some(Self { offset, time, message: Rows::new(&from).next()?.ok()?.message(&from) })
    }

    fn decode(mut from: Bytes) -> Option<Self> {
        let offset = Offset(number(&mut from)?);
        let time = number(&mut from)?;
        let mut short = || {
            let length = usize::from(*from.first()?);
            part(&mut from, 1)?;
            part(&mut from, length)
        };
        let exchange = short()?;
        let routing_key = short()?;
        let length = u32::from_le_bytes(*part(&mut from, 4)?.first_chunk()?) as usize;
        let properties = part(&mut from, length)?;
        Some(Self { offset, time, message: Message::bare(exchange, routing_key, properties, from) })
    }
}

fn part(from: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= from.len()).then(|| from.split_to(length))
}

fn number(from: &mut Bytes) -> Option<u64> {
    part(from, 8)?.first_chunk().map(|bytes| u64::from_le_bytes(*bytes))
}

/// Removes the first record from a buffer, and returns it undecoded; `None` if it is incomplete.
///
/// # Errors
/// [`FormatError::Checksum`]. The damaged record is removed too, and the next one may be intact.
pub fn take(buffer: &mut BytesMut) -> Result<Option<Bytes>, FormatError> {
    let Some(head) = buffer.first_chunk::<HEADER_LEN>() else { return Ok(None) };
    let [a, b, c, d, checksum @ ..] = *head;
    let end = HEADER_LEN + u32::from_le_bytes([a, b, c, d]) as usize;
    if buffer.len() < end {
        return Ok(None);
    }
    let record = buffer.split_to(end).freeze();
    if crc_fast::crc32_iscsi(&record[HEADER_LEN..]) != u32::from_le_bytes(checksum) {
        return Err(FormatError::Checksum);
    }
    Ok(Some(record))
}

/// Decodes a record that [`take`] has returned.
///
/// # Errors
/// [`FormatError`] if its kind is unknown or its content is invalid.
pub fn decode(mut record: Bytes) -> Result<Record, FormatError> {
    let kind = *record.get(HEADER_LEN).ok_or(FormatError::Malformed)?;
    let mut content = record.split_off(HEADER_LEN + 1);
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

    fn any_bytes(max_len: usize) -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..max_len).prop_map(Bytes::from)
    }

    prop_compose! {
        fn saved()(
            offset in any::<u64>(), time in any::<u64>(), exchange in any_bytes(256), routing_key in any_bytes(400), format in 0..3u8,
            properties in any_bytes(400), body in any_bytes(2_000),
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
        /// Records are decoded correctly however the input is split.
        #[test]
        fn records_round_trip(records in proptest::collection::vec(record(), 0..6), piece in 1usize..700) {
            let mut buffer = BytesMut::new();
            let mut found = Vec::new();
            for piece in encode(&records).chunks(piece) {
                buffer.extend_from_slice(piece);
                while let Some(record) = take(&mut buffer).unwrap() {
                    found.push(decode(record).unwrap());
                }
            }
            prop_assert_eq!(found, records);
            prop_assert!(buffer.is_empty());
        }

        /// A flipped bit in a record's content affects only that record.
        #[test]
        fn damage_is_detected_and_confined_to_one_record(
            records in proptest::collection::vec(record(), 1..6), position in any::<(prop::sample::Index, prop::sample::Index)>(),
        ) {
            let nth = position.0.index(records.len());
            let start = encode(&records[..nth]).len();
            let end = encode(&records[..=nth]).len();
            let mut buffer = encode(&records);
            // Skip the length field.
            let bit = 32 + position.1.index((end - start - 4) * 8);
            buffer[start + bit / 8] ^= 1 << (bit % 8);
            for (other, record) in records.into_iter().enumerate() {
                match take(&mut buffer) {
                    Err(error) => prop_assert_eq!((other, error), (nth, FormatError::Checksum)),
                    Ok(found) => prop_assert_eq!(decode(found.unwrap()), Ok(record)),
                }
            }
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..100), kind in 0u8..7) {
            let mut buffer = BytesMut::from(&bytes[..]);
            while let Ok(Some(record)) = take(&mut buffer) {
                let _ = decode(record);
            }
            // Bypass the checksum, so that the decoders are reached too.
            let _ = decode([&[0; HEADER_LEN], &[kind][..], &bytes].concat().into());
        }
    }

    #[test]
    fn a_record_of_a_later_version_is_rejected_with_its_kind() {
        assert_eq!(decode(Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 0, 9])), Err(FormatError::Kind(9)));
        assert_eq!(decode(Bytes::new()), Err(FormatError::Malformed));
    }
}
