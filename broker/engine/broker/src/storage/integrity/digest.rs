//! Digests of log entries, which nodes exchange to compare their replicas.

use std::ops::Range;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use serde::{Deserialize, Serialize};
use warren_replication::record::{self, RecordError};
use warren_types::Index;

/// One verified entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryDigest {
    /// Its index.
    pub index: Index,
    /// The first index that it stands for, if it is merged (§3).
    #[serde(default)]
    pub merged_from: Option<Index>,
    /// The offsets of its messages, including removed ones.
    pub offsets: Range<u64>,
    /// The digest of its position, offsets, time and records, which compaction preserves.
    pub header: u64,
    /// The digest of all of its bytes.
    pub whole: u64,
    /// Whether messages were removed from it (§3, §4.14).
    pub is_compacted: bool,
    /// Its remaining messages by ascending offset, if they were requested.
    pub messages: Vec<MessageDigest>,
}

/// A message or a batch: its offsets and the digest of its contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageDigest {
    /// Its offsets.
    pub offsets: Range<u64>,
    /// The digest of its route, envelope and properties, and of its body unless it is a batch. Key compaction removes
    /// records from the body of a batch, at different times on each replica.
    pub digest: u64,
}

impl EntryDigest {
    /// Digests a verified entry.
    ///
    /// # Errors
    /// The entry is malformed.
    pub fn of(entry: &Bytes, with_messages: bool) -> Result<Self, RecordError> {
        let messages = if with_messages { record::messages(entry)? } else { Vec::new() };
        let messages = messages.into_iter().map(|(offset, message)| {
            let body: &[u8] = if message.envelope.is_batch() { &[] } else { &message.body };
            let exchange = &message.exchange;
            let key = &message.routing_key;
            let envelope = message.envelope.as_bytes();
            let digest = digest(&[exchange, key, envelope, &message.properties, body]);
            MessageDigest { offsets: offset.0..offset.0 + message.span(), digest }
        });
        Ok(Self {
            index: record::position(entry)?.index,
            merged_from: record::is_merged(entry).then_some(*record::indexes(entry)?.start()),
            offsets: record::offsets(entry)?,
            header: digest(&[record::header(entry)?]),
            whole: digest(&[entry]),
            is_compacted: record::is_compacted(entry)?,
            messages: messages.collect(),
        })
    }
}

/// CRC-64 is independent of the entries' CRC-32C, and is the same in every version and on every architecture.
fn digest(parts: &[&[u8]]) -> u64 {
    let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
    for part in parts {
        digest.update(&(part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    digest.finalize()
}
