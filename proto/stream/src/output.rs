//! The frames that the server sends.

use bytes::{BufMut, Bytes, BytesMut};
use warren_buffer::{SHARE_FROM, WriteBuffer, crc32};

use crate::code::{Code, Key, RESPONSE};

/// The magic number and format version of a chunk.
const CHUNK_MAGIC: u8 = 0x50;
/// The reference of a missing leader.
const NO_BROKER: u16 = u16::MAX;
/// The offset type of an absolute offset.
const ABSOLUTE_OFFSET: u16 = 4;

/// A node in a metadata response. Streams refer to it by its position in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Broker<'a> {
    /// The advertised host.
    pub host: &'a str,
    /// The advertised port.
    pub port: u16,
}

/// A stream in a metadata response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamMetadata<'a> {
    /// The stream's name.
    pub name: &'a str,
    /// Whether the stream exists and is available.
    pub code: Code,
    /// The position of the broker for publishers.
    pub leader: Option<u16>,
    /// The positions of further brokers for consumers.
    pub replicas: Vec<u16>,
}

/// The header of a delivered chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkHeader {
    /// The number of entries.
    pub entries: u16,
    /// The number of messages, including those in sub-batches.
    pub messages: u32,
    /// When the chunk was stored, in milliseconds since 1970.
    pub timestamp: u64,
    /// The offset of the first message. The others follow without gaps.
    pub first_offset: u64,
}

/// Stored entries of a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChunkPart {
    /// One message, without the size that precedes it in a chunk.
    Message(Bytes),
    /// Encoded entries.
    Entries(Bytes),
}

/// Encoded frames that wait to be written.
#[derive(Debug, Default)]
pub struct Output {
    buffer: WriteBuffer,
}

/// Writes a string, cut between two characters if it exceeds the length field.
fn put_string(out: &mut BytesMut, text: &str) {
    let text = &text[..text.floor_char_boundary(i16::MAX as usize)];
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn put_array<T>(out: &mut BytesMut, items: impl IntoIterator<Item = T>, mut put: impl FnMut(&mut BytesMut, T)) {
    let start = out.len();
    out.put_u32(0);
    let count = items.into_iter().map(|item| put(out, item)).count();
    patch(out, start, count as u32);
}

fn patch(out: &mut BytesMut, position: usize, value: u32) {
    out[position..position + 4].copy_from_slice(&value.to_be_bytes());
}

impl Output {
    /// The bytes to write. Advance the buffer by the number written.
    pub fn buffer(&mut self) -> &mut WriteBuffer {
        &mut self.buffer
    }

    /// The number of bytes to write.
    #[must_use]
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        self.buffer.shrink();
    }

    #[inline]
    fn frame(&mut self, key: u16, version: u16, contents: impl FnOnce(&mut BytesMut)) {
        let start = self.buffer.tail.len();
        let out = &mut self.buffer.tail;
        out.put_u32(0);
        out.put_u16(key);
        out.put_u16(version);
        contents(out);
        let size = out.len() - start - 4;
        patch(out, start, size as u32);
    }

    fn response_with(&mut self, key: Key, correlation: u32, code: Code, contents: impl FnOnce(&mut BytesMut)) {
        self.frame(key as u16 | RESPONSE, 1, |out| {
            out.put_u32(correlation);
            out.put_u16(code as u16);
            contents(out);
        });
    }

    /// A response that consists of a code. The fields of responses that have more are zero or empty.
    pub fn response(&mut self, key: Key, correlation: u32, code: Code) {
        let padding = match key {
            Key::ResolveOffsetSpec => 10,
            Key::QueryOffset | Key::QueryPublisherSequence => 8,
            Key::Route | Key::Partitions | Key::StreamStats => 4,
            _ => 0,
        };
        self.response_with(key, correlation, code, |out| out.put_bytes(0, padding));
    }

    /// A successful response to `PeerProperties` or `Open`.
    pub fn properties(&mut self, key: Key, correlation: u32, properties: &[(&str, &str)]) {
        self.response_with(key, correlation, Code::Ok, |out| {
            put_array(out, properties, |out, (key, value)| {
                put_string(out, key);
                put_string(out, value);
            });
        });
    }

    /// A successful response to `SaslHandshake`, `Route` or `Partitions`.
    pub fn names<'a>(&mut self, key: Key, correlation: u32, names: impl IntoIterator<Item = &'a str>) {
        self.response_with(key, correlation, Code::Ok, |out| put_array(out, names, put_string));
    }

    /// A successful response to `QueryOffset`, `QueryPublisherSequence` or `ResolveOffsetSpec`.
    pub fn number(&mut self, key: Key, correlation: u32, number: u64) {
        self.response_with(key, correlation, Code::Ok, |out| {
            if key == Key::ResolveOffsetSpec {
                out.put_u16(ABSOLUTE_OFFSET);
            }
            out.put_u64(number);
        });
    }

    /// A successful response to `StreamStats`.
    pub fn stats(&mut self, correlation: u32, stats: &[(&str, i64)]) {
        self.response_with(Key::StreamStats, correlation, Code::Ok, |out| {
            put_array(out, stats, |out, (name, value)| {
                put_string(out, name);
                out.put_i64(*value);
            });
        });
    }

    /// The response to `ExchangeCommandVersions`. It lists every key in order, because some clients index it by key.
    pub fn command_versions(&mut self, correlation: u32) {
        self.response_with(Key::ExchangeCommandVersions, correlation, Code::Ok, |out| {
            put_array(out, Key::ALL, |out, key| {
                [*key as u16, 1, key.max_version()].into_iter().for_each(|number| out.put_u16(number));
            });
        });
    }

    /// The response to `Metadata`.
    pub fn metadata(&mut self, correlation: u32, brokers: &[Broker<'_>], streams: &[StreamMetadata<'_>]) {
        self.frame(Key::Metadata as u16 | RESPONSE, 1, |out| {
            out.put_u32(correlation);
            put_array(out, brokers.iter().enumerate(), |out, (reference, broker)| {
                out.put_u16(reference as u16);
                put_string(out, broker.host);
                out.put_u32(broker.port.into());
            });
            put_array(out, streams, |out, stream| {
                put_string(out, stream.name);
                out.put_u16(stream.code as u16);
                out.put_u16(stream.leader.unwrap_or(NO_BROKER));
                put_array(out, &stream.replicas, |out, replica| out.put_u16(*replica));
            });
        });
    }

    /// Announces that the connection's publishers and subscriptions of a stream have ended.
    pub fn metadata_update(&mut self, stream: &str) {
        self.frame(Key::MetadataUpdate as u16, 1, |out| {
            out.put_u16(Code::StreamNotAvailable as u16);
            put_string(out, stream);
        });
    }

    /// Proposes the maximum frame size in bytes and the heartbeat in seconds.
    pub fn tune(&mut self, frame_max: u32, heartbeat: u32) {
        self.frame(Key::Tune as u16, 1, |out| {
            out.put_u32(frame_max);
            out.put_u32(heartbeat);
        });
    }

    /// A heartbeat.
    pub fn heartbeat(&mut self) {
        self.frame(Key::Heartbeat as u16, 1, |_| ());
    }

    /// Asks the client to close the connection.
    pub fn close(&mut self, correlation: u32, code: Code, reason: &str) {
        self.frame(Key::Close as u16, 1, |out| {
            out.put_u32(correlation);
            out.put_u16(code as u16);
            put_string(out, reason);
        });
    }

    /// Confirms publishes.
    pub fn confirm(&mut self, publisher: u8, publishing_ids: impl IntoIterator<Item = u64>) {
        self.frame(Key::PublishConfirm as u16, 1, |out| {
            out.put_u8(publisher);
            put_array(out, publishing_ids, |out, id| out.put_u64(id));
        });
    }

    /// Rejects publishes.
    pub fn publish_error(&mut self, publisher: u8, publishing_ids: impl IntoIterator<Item = u64>, code: Code) {
        self.frame(Key::PublishError as u16, 1, |out| {
            out.put_u8(publisher);
            put_array(out, publishing_ids, |out, id| {
                out.put_u64(id);
                out.put_u16(code as u16);
            });
        });
    }

    /// Rejects credit.
    pub fn credit_error(&mut self, subscription: u8, code: Code) {
        self.frame(Key::Credit as u16 | RESPONSE, 1, |out| {
            out.put_u16(code as u16);
            out.put_u8(subscription);
        });
    }

    /// Activates or deactivates a single active consumer.
    pub fn consumer_update(&mut self, correlation: u32, subscription: u8, is_active: bool) {
        self.frame(Key::ConsumerUpdate as u16, 1, |out| {
            out.put_u32(correlation);
            out.put_u8(subscription);
            out.put_u8(is_active.into());
        });
    }

    /// Delivers a chunk without copying its large parts. The frame has version 2 if there is a `committed` offset.
    pub fn deliver(
        &mut self,
        subscription: u8,
        committed: Option<u64>,
        header: ChunkHeader,
        parts: impl IntoIterator<Item = ChunkPart>,
    ) {
        let frame = self.buffer.tail.len();
        self.frame(Key::Deliver as u16, 1 + u16::from(committed.is_some()), |out| {
            out.put_u8(subscription);
            committed.into_iter().for_each(|offset| out.put_u64(offset));
            // Chunk type 0 holds user messages.
            out.put_slice(&[CHUNK_MAGIC, 0]);
            out.put_u16(header.entries);
            out.put_u32(header.messages);
            // The epoch between them is of no use to clients.
            [header.timestamp, 0, header.first_offset].into_iter().for_each(|number| out.put_u64(number));
            // The checksum, the size of the entries, the size of the trailer, and the size of the Bloom filter.
            out.put_bytes(0, 16);
        });
        let out = &mut self.buffer.tail;
        let checksum = out.len() - 16;
        let start = out.len();
        // Each large part, with its place among the copied bytes.
        let mut shared = Vec::new();
        for part in parts {
            let bytes = match part {
                ChunkPart::Message(message) => {
                    out.put_u32(message.len() as u32);
                    message
                }
                ChunkPart::Entries(entries) => entries,
            };
            if bytes.len() >= SHARE_FROM { shared.push((out.len(), bytes)) } else { out.put_slice(&bytes) }
        }
        let mut from = start;
        let rest = shared.last().map_or(start, |(place, _)| *place);
        let pieces =
            shared.iter().flat_map(|(place, bytes)| [&out[std::mem::replace(&mut from, *place)..*place], &bytes[..]]);
        let crc = crc32(&mut pieces.chain([&out[rest..]]));
        let size = out.len() - start + shared.iter().map(|(_, bytes)| bytes.len()).sum::<usize>();
        patch(out, frame, (start - frame - 4 + size) as u32);
        patch(out, checksum, crc);
        patch(out, checksum + 4, size as u32);
        let mut taken = 0;
        for (place, bytes) in shared {
            let rest = self.buffer.tail.split_off(place - std::mem::replace(&mut taken, place));
            self.buffer.share(bytes);
            self.buffer.tail = rest;
        }
    }
}
