//! The *message index* of consecutive log entries: the metadata that a queue's rules need, without the bodies (§7.7).
//! Apart from the group key, it does not depend on the rules, so it also serves rules that are added later.
//!
//! An index is its version, its [`GroupKey`], and one `IndexedEntry` per entry, all encoded with postcard. Buckets
//! store it, so any change of these types needs a new version.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::{Codec, Envelope, GroupKey, Message};
use warren_queue::Rules;
use warren_replication::record::{self, RecordError};
use warren_types::{Index, Position};

const VERSION: u8 = 1;

/// Asks for message indexes instead of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexRequest {
    /// The key whose groups they must name; `None` if the queue has no groups.
    pub group_key: Option<GroupKey>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexedEntry<'a> {
    pub(crate) position: Position,
    /// In milliseconds since 1970.
    pub(crate) time: u64,
    pub(crate) offsets: Range<u64>,
    /// The offsets whose messages compaction has removed.
    pub(crate) gone: Vec<Range<u64>>,
    #[serde(borrow)]
    pub(crate) messages: Vec<IndexedMessage<'a>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexedMessage<'a> {
    /// The distance from the entry's first offset.
    pub(crate) distance: u64,
    pub(crate) metadata: Metadata,
    pub(crate) has_priority: bool,
    pub(crate) implied_priority: u8,
    /// Empty if the message has no group.
    #[serde(borrow)]
    pub(crate) group: Cow<'a, [u8]>,
}

/// A message's sizes in bytes, and the fields of its envelope that a queue acts on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Metadata {
    pub(crate) weight: u32,
    pub(crate) payload: u32,
    pub(crate) priority: u8,
    pub(crate) ttl: Option<u64>,
    pub(crate) delivery_time: Option<u64>,
    pub(crate) notifies: bool,
    pub(crate) check_after: Option<u64>,
}

impl Metadata {
    #[inline]
    pub(crate) fn of(message: &Message, envelope: &Envelope, codec: &dyn Codec) -> Self {
        let annotations = &envelope.annotations;
        Self {
            weight: crate::leader::weight(message),
            payload: u32::try_from(codec.payload_size(message)).unwrap_or(u32::MAX),
            priority: envelope.priority,
            ttl: envelope.ttl,
            delivery_time: annotations.delivery_time,
            notifies: annotations.notify.is_some(),
            check_after: annotations.notify.and_then(|notify| notify.check_after),
        }
    }
}

impl IndexRequest {
    pub(crate) fn of(rules: &Rules) -> Self {
        Self { group_key: rules.group_key().cloned() }
    }

    /// The entries of an index from `first` on. There are none if the index does not suit this request.
    pub(crate) fn entries<'a>(
        &self,
        index: &'a [u8],
        first: Index,
    ) -> impl Iterator<Item = IndexedEntry<'a>> + use<'a> {
        let mut rest: &[u8] = match postcard::take_from_bytes::<(u8, GroupKey)>(index) {
            Ok(((VERSION, key), rest)) if self.group_key.as_ref().is_none_or(|wanted| *wanted == key) => rest,
            _ => &[],
        };
        let entries = std::iter::from_fn(move || {
            let (entry, later) = postcard::take_from_bytes::<IndexedEntry<'a>>(rest).ok()?;
            rest = later;
            Some(entry)
        });
        entries.skip_while(move |entry| entry.position.index < first)
    }

    /// The position of an entry, if the index has that entry and suits this request.
    #[must_use]
    pub fn position(&self, index: &[u8], entry: Index) -> Option<Position> {
        Some(self.entries(index, entry).next()?.position).filter(|position| position.index == entry)
    }
}

/// Encodes a message index. It decodes every message, so it belongs on a blocking thread.
#[derive(Debug)]
pub struct IndexBuilder {
    group_key: GroupKey,
    codec: &'static dyn Codec,
    encoded: Vec<u8>,
}

impl IndexBuilder {
    /// Starts an index that suits the request. A queue without groups gets those of the default key.
    #[must_use]
    pub fn new(request: &IndexRequest, codec: &'static dyn Codec) -> Self {
        let group_key = request.group_key.clone().unwrap_or_default();
        let encoded = postcard::to_stdvec(&(VERSION, &group_key)).unwrap_or_default();
        Self { group_key, codec, encoded }
    }

    /// Adds the next entry.
    ///
    /// # Errors
    /// The entry is malformed.
    pub fn push(&mut self, entry: &Bytes) -> Result<(), RecordError> {
        let codec = self.codec;
        let mut entry = entry.clone();
        record::add_envelopes(&mut entry, codec);
        let offsets = record::offsets(&entry)?;
        let mut messages = Vec::new();
        record::rows(&entry, |offset, row| {
            let message = row.message(&entry);
            messages.push(IndexedMessage {
                distance: offset.0 - offsets.start,
                metadata: Metadata::of(&message, &message.envelope(), codec),
                has_priority: codec.has_priority(&message),
                implied_priority: codec.implied_priority(&message),
                group: codec.group_name(&self.group_key, &row).unwrap_or_default(),
            });
        })?;
        let indexed = IndexedEntry {
            position: record::position(&entry)?,
            time: record::time(&entry)?,
            offsets,
            gone: record::gone(&entry)?,
            messages,
        };
        self.encoded.extend(postcard::to_stdvec(&indexed).map_err(|_| RecordError::Malformed("cannot be indexed"))?);
        Ok(())
    }

    /// The size of the index so far.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// The encoded index.
    #[must_use]
    pub fn finish(self) -> Bytes {
        self.encoded.into()
    }
}
