//! Decodes stored messages into records, and represents their bytes in JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use serde::Serialize;
use warren_client_layer::streams::Stored;
use warren_convert::kafka::Served;
use warren_kafka::batch::{self, Batch, RecordSet};

/// The maximum number of headers that are returned for a record.
const MAX_HEADERS: usize = 100;
/// The maximum number of bytes that are returned of a header's name or value.
const MAX_HEADER_BYTES: usize = 1024;

/// A record of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Record {
    /// The number of its partition.
    pub partition: usize,
    /// Its offset in the partition.
    pub offset: u64,
    /// In milliseconds since 1970; `None` if its producer set none.
    pub timestamp: Option<u64>,
    /// Its key, if it has one.
    pub key: Option<Data>,
    /// Its value; `None` for a tombstone.
    pub value: Option<Data>,
    /// Its first 100 headers, in order.
    pub headers: Vec<Header>,
    /// The number of all its headers.
    pub header_count: usize,
}

/// A header of a record. Names may repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Header {
    /// The header's name.
    pub name: Data,
    /// Its value, which may be null.
    pub value: Option<Data>,
}

/// A sequence of bytes, or its beginning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Data {
    /// The bytes in `encoding`.
    pub data: String,
    /// How `data` represents the bytes.
    pub encoding: Encoding,
    /// The full size in bytes.
    pub bytes: usize,
    /// Whether `data` lacks the end.
    pub truncated: bool,
}

/// The representation of bytes in a JSON string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    /// UTF-8 text whose only control characters are tabs and line breaks.
    String,
    /// Any other bytes.
    Base64,
}

impl Data {
    /// Represents up to `limit` bytes. Text is not cut within a character.
    fn of(bytes: &[u8], limit: usize) -> Self {
        let shown = &bytes[..bytes.len().min(limit)];
        let truncated = bytes.len() > limit;
        let text = match std::str::from_utf8(shown) {
            Err(error) if truncated && error.error_len().is_none() => {
                std::str::from_utf8(&shown[..error.valid_up_to()])
            }
            result => result,
        };
        let is_printable = |text: &&str| text.chars().all(|it| !it.is_control() || matches!(it, '\t' | '\n' | '\r'));
        let (data, encoding) = match text.ok().filter(is_printable) {
            Some(text) => (text.to_owned(), Encoding::String),
            None => (STANDARD.encode(shown), Encoding::Base64),
        };
        Self { data, encoding, bytes: bytes.len(), truncated }
    }
}

impl Record {
    /// Copies a record, with up to `limit` bytes of its key and of its value.
    pub(crate) fn of(partition: usize, offset: u64, record: &batch::Record<'_>, limit: usize) -> Self {
        let short = |bytes: &[u8]| Data::of(bytes, limit.min(MAX_HEADER_BYTES));
        let headers = record.headers.clone().take(MAX_HEADERS);
        Self {
            partition,
            offset,
            timestamp: u64::try_from(record.timestamp).ok(),
            key: record.key.map(|key| Data::of(key, limit)),
            value: record.value.map(|value| Data::of(value, limit)),
            headers: headers.map(|(name, value)| Header { name: short(name), value: value.map(short) }).collect(),
            header_count: record.headers.clone().count(),
        }
    }

    /// The bytes of all its data as they are represented.
    pub(crate) fn size(&self) -> usize {
        let headers = self.headers.iter().flat_map(|header| header.value.iter().chain([&header.name]));
        self.key.iter().chain(&self.value).chain(headers).map(|it| size_of::<Data>() + it.data.len()).sum()
    }
}

/// The records that a Kafka fetch returns for a stored message.
pub(crate) struct Decoded {
    /// Each with its base offset.
    pub(crate) sets: Vec<(u64, RecordSet)>,
    /// The offset at which a large batch continues.
    pub(crate) rest: Option<u64>,
}

/// `None` if the message is unreadable.
pub(crate) fn decode(stored: &Stored) -> Option<Decoded> {
    let offset = stored.offset.0;
    let mut served = Served::new(stored.offset.0);
    let rest =
        served.push(offset, stored.timestamp().cast_signed(), stored.message.clone(), &mut BytesMut::new()).ok()?;
    let mut bytes = Bytes::from(served.finish(offset).0.concat());
    let mut sets = Vec::new();
    while !bytes.is_empty() {
        let batch = Batch::split(&mut bytes).ok()?;
        sets.push((batch.base_offset().cast_unsigned(), batch.records().ok()?));
    }
    Some(Decoded { sets, rest })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_printable_text_is_a_string() {
        let shown = |bytes: &[u8], limit| {
            let Data { data, encoding, truncated, .. } = Data::of(bytes, limit);
            (data, encoding, truncated)
        };
        assert_eq!(shown(b"<b>\t\r\n", 6), ("<b>\t\r\n".to_owned(), Encoding::String, false));
        assert_eq!(shown(b"", 0), (String::new(), Encoding::String, false));
        assert_eq!(shown("aé".as_bytes(), 2), ("a".to_owned(), Encoding::String, true));
        assert_eq!(shown(b"a\xc3", 2), ("YcM=".to_owned(), Encoding::Base64, false));
        assert_eq!(shown(b"\x1b[2J", 9), ("G1sySg==".to_owned(), Encoding::Base64, false));
        assert_eq!(shown(b"\0\xffab", 3), ("AP9h".to_owned(), Encoding::Base64, true));
    }
}
