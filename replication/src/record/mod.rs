//! Log entries and their encoding (§3). An entry holds the records that one turn of the shard produced for the queue,
//! under one (epoch, index). The leader encodes it once. The same bytes are sent, stored and read back, and messages
//! are slices of them. If an old live message pins a long log of settled messages, a replica rewrites the entries
//! without them: see [`compact()`]. It also merges runs of entries that have no messages left: see [`indexes`].
//!
//! ```text
//!  0 crc32c of all that follows     u32
//!  4 layout: 2 table, 4 block       u8, plus 1 if compacted
//!  5 epoch, index, first offset     u64 each
//! 29 number of offsets              u32
//! 33 length of the records          u32
//! 37 time                           u64, milliseconds since 1970
//! 45 marks                          u8: bit 0 special messages, bits 1 to 7 distance of the commit index
//! 46 records                        without any message in them
//!    if compacted: which messages are left
//!    the messages                   see `layout`
//! ```
//!
//! A mirror therefore decodes only the records, and only the checksum covers the bodies.

mod compact;
mod kinds;
mod layout;
mod merged;

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use warren_message::block::{self, Block, Row};
use warren_message::{Codec, Message};
use warren_types::{Epoch, Index, Offset, Position};

use crate::codec::{Malformed, Reader};
use crate::notes::Note;
pub use compact::{Edit, compact, edit, gone, is_same};
pub use kinds::Record;
pub(crate) use kinds::{push_run, push_runs};
pub use layout::Layout;
pub(crate) use merged::Summary;
pub use merged::{covers, index_after, indexes, is_merged, split};

/// The position of the format byte.
const KIND: usize = 4;
const FIXED: usize = 46;
/// The position of the records' length.
const LENGTH: Range<usize> = 33..37;
/// The mark for entries in which any message is special ([`warren_message::EncodedEnvelope::is_special`]).
const EXPIRING: u8 = 1;
/// The other bits of the marks hold the distance from the entry back to [`Entry::committed`], or 0 if that is unknown or
/// too far. Earlier releases write 0 and ignore these bits.
const DISTANCE_SHIFT: u32 = 1;

/// An error from decoding an entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The checksum does not match. The entry must be fetched from another replica (§5.4).
    #[error("entry fails its checksum")]
    Checksum,
    /// An intact entry with this index was found in the place of another one.
    #[error("entry {0} is stored in the place of another one")]
    Misplaced(Index),
    /// The format is unknown.
    #[error("entry format {0} is not known here")]
    Format(u8),
    /// The bytes are truncated or invalid.
    #[error("entry is malformed: {0}")]
    Malformed(&'static str),
}

impl From<Malformed> for RecordError {
    fn from(Malformed(what): Malformed) -> Self {
        Self::Malformed(what)
    }
}

/// An entry without its messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// Epoch and index.
    pub position: Position,
    /// The offset of its first message, or the queue's next offset if it has none.
    pub first_offset: Offset,
    /// When the leader appended the entry, in milliseconds since 1970 by its wall clock. It is
    /// earlier than that of the entry before only after a clock error (§6.12), or for copied messages.
    pub time: u64,
    /// How many messages it holds. A batch counts for all of its messages.
    pub messages: u32,
    /// Whether any of them is special ([`warren_message::EncodedEnvelope::is_special`]).
    pub expiring: bool,
    /// The leader's commit index when it appended the entry; 0 if unknown. A restarted replica learns from it which
    /// entries it must keep (§5.2).
    pub committed: Index,
    /// The records, in order.
    pub records: Vec<Record>,
}

impl Entry {
    /// Decodes an entry without its messages, and verifies its checksum.
    ///
    /// # Errors
    /// [`RecordError`]: the bytes are not a whole entry of a known format.
    pub fn decode(entry: &Bytes) -> Result<Self, RecordError> {
        check(entry)?;
        let head = Head::read(entry)?;
        let mut reader = Reader::new(entry.get(FIXED..head.records).ok_or(Malformed("cut short"))?);
        // The usual entry has a publish, a settle and the counters.
        let mut records = Vec::with_capacity(3);
        while reader.remaining() > 0 {
            records.push(Record::decode(&mut reader)?);
        }
        let published = records.iter().try_fold(0u64, |sum, record| match record {
            Record::Publish { runs, .. } | Record::Refuse { runs, kept: true, .. } => runs
                .iter()
                .try_fold(sum, |sum, (first, last)| last.checked_sub(*first)?.checked_add(1)?.checked_add(sum)),
            _ => Some(sum),
        });
        if published != Some(u64::from(head.messages)) && !is_merged(entry) {
            return Err(RecordError::Malformed("sequences and messages differ in number"));
        }
        Ok(Self {
            position: head.position,
            first_offset: head.first_offset,
            time: head.time,
            messages: head.messages,
            expiring: head.expiring,
            committed: head.committed,
            records,
        })
    }

    /// Whether it stands for a run of entries whose records are gone (§3).
    #[must_use]
    pub fn is_merged(&self) -> bool {
        matches!(self.records.first(), Some(Record::Merged { .. }))
    }

    /// The first index that it stands for, which is its own unless it is merged.
    #[must_use]
    pub fn first_index(&self) -> Index {
        match self.records.first() {
            Some(Record::Merged { first, .. }) => self.position.index.min(*first),
            _ => self.position.index,
        }
    }

    /// The time of the first change in it that a restore depends on (§7.2), in milliseconds since 1970.
    #[must_use]
    pub fn changed_at(&self) -> Option<u64> {
        match self.records.first() {
            Some(Record::Merged { changed_at, .. }) => *changed_at,
            _ => crate::archive::affects_restore(self).then_some(self.time),
        }
    }

    /// Whether it starts an epoch whose leader may lack entries committed before (§6.3).
    #[must_use]
    pub fn is_unclean_start(&self) -> bool {
        matches!(self.records.first(), Some(Record::EpochStart { unclean: true, .. }))
    }

    /// An upper bound for the timestamps of all messages up to this entry (§3). Only a clock error sets it back.
    #[must_use]
    pub fn max_timestamp(&self) -> u64 {
        let noted = self.records.iter().rev().find_map(|record| match record {
            Record::Note(Note::MaxTimestamp(time)) | Record::Merged { max_timestamp: time, .. } => Some(*time),
            _ => None,
        });
        noted.unwrap_or(if self.offsets().end == 0 { 0 } else { self.time })
    }

    /// The offsets of its messages.
    #[must_use]
    pub fn offsets(&self) -> Range<u64> {
        self.first_offset.0..self.first_offset.0.saturating_add(u64::from(self.messages))
    }

    /// Encodes the entry together with its messages. They must occupy one offset for each sequence in
    /// its publish records, and in its refuse records with `kept`.
    #[must_use]
    pub fn encode(
        layout: Layout,
        position: Position,
        first_offset: Offset,
        time: u64,
        records: &[Record],
        messages: &[Message],
    ) -> Bytes {
        let header = EntryHeader { position, first_offset, time, committed: Index(0) };
        Self::encode_with_blocks(layout, header, records, &[], messages)
    }

    /// Like [`Self::encode`], with the commit index, and with blocks before the messages. Blocks require
    /// [`Layout::Block`].
    pub(crate) fn encode_with_blocks(
        layout: Layout,
        header: EntryHeader,
        records: &[Record],
        blocks: &[Block],
        messages: &[Message],
    ) -> Bytes {
        let EntryHeader { position, first_offset, time, committed } = header;
        let sizes = blocks.iter().map(|block| block.as_bytes().len());
        let payload: usize = sizes.chain(messages.iter().map(block::max_size)).sum();
        let mut out = BytesMut::with_capacity(FIXED + records.len() * 64 + payload);
        out.put_u32_le(0);
        out.put_u8(layout.code(false));
        out.put_u64_le(position.epoch.0);
        out.put_u64_le(position.index.0);
        out.put_u64_le(first_offset.0);
        out.put_u32_le(blocks.iter().map(Block::messages).chain(messages.iter().map(Message::span)).sum::<u64>() as u32);
        out.put_u32_le(0);
        out.put_u64_le(time);
        let distance = position.index.0.saturating_sub(committed.0).saturating_mul(1 << DISTANCE_SHIFT);
        let distance = u8::try_from(distance).ok().filter(|_| committed > Index(0)).unwrap_or(0);
        out.put_u8(distance | if has_special(blocks, messages) { EXPIRING } else { 0 });
        for record in records {
            record.encode(&mut out);
        }
        let length = ((out.len() - FIXED) as u32).to_le_bytes();
        out[LENGTH].copy_from_slice(&length);
        blocks.iter().for_each(|block| out.put_slice(block.as_bytes()));
        layout.write(messages, &mut out);
        with_checksum(out)
    }
}

/// The fields of an [`Entry`] that do not follow from its records and messages.
#[derive(Clone, Copy)]
pub(crate) struct EntryHeader {
    pub(crate) position: Position,
    pub(crate) first_offset: Offset,
    pub(crate) time: u64,
    pub(crate) committed: Index,
}

/// See [`Entry::expiring`].
pub(crate) fn has_special(blocks: &[Block], messages: &[Message]) -> bool {
    blocks.iter().any(Block::is_special) || messages.iter().any(|message| message.envelope.is_special())
}

/// The epoch and index of an encoded entry. No checksum is computed.
///
/// # Errors
/// [`RecordError`]: too short or of an unknown format.
pub fn position(entry: &Bytes) -> Result<Position, RecordError> {
    Ok(Head::read(entry)?.position)
}

/// The offsets of an encoded entry's messages. No checksum is computed.
///
/// # Errors
/// [`RecordError`]: too short or of an unknown format.
pub fn offsets(entry: &Bytes) -> Result<Range<u64>, RecordError> {
    let head = Head::read(entry)?;
    Ok(head.first_offset.0..head.first_offset.0.saturating_add(u64::from(head.messages)))
}

/// When the entry was appended ([`Entry::time`]). No checksum is computed.
///
/// # Errors
/// [`RecordError`]: too short or of an unknown format.
pub fn time(entry: &Bytes) -> Result<u64, RecordError> {
    Ok(Head::read(entry)?.time)
}

/// The part of an encoded entry that all of its compacted forms share: position, offsets, time and records. No
/// checksum is computed.
///
/// # Errors
/// [`RecordError`]: too short or of an unknown format.
pub fn header(entry: &Bytes) -> Result<&[u8], RecordError> {
    Ok(entry.get(KIND + 1..Head::read(entry)?.records).ok_or(Malformed("cut short"))?)
}

/// Whether messages, or records of batches, were removed from an encoded entry. No checksum is computed.
///
/// # Errors
/// [`RecordError`]: too short or of an unknown format.
pub fn is_compacted(entry: &Bytes) -> Result<bool, RecordError> {
    Ok(Head::read(entry)?.remaining_runs.is_some())
}

/// Whether an encoded entry had messages, and lacks some of them or of their records. So does a copy of a log with gaps.
/// Unlike [`is_compacted`], this is false for a merged entry whose run never had a message. No checksum is computed.
#[must_use]
pub fn lacks_messages(entry: &Bytes) -> bool {
    Head::read(entry).is_ok_and(|head| head.remaining_runs.is_some() && head.messages > 0)
}

/// Whether an encoded entry holds any message. No checksum is computed.
///
/// # Errors
/// [`RecordError`]: too short or of an unknown format.
pub fn has_messages(entry: &Bytes) -> Result<bool, RecordError> {
    let head = Head::read(entry)?;
    Ok(head.remaining_runs.map_or(head.messages > 0, |runs| !runs.is_empty()))
}

/// One [weight](Message::weight) per offset of an encoded entry. A batch has its weight at its first
/// offset, and removed messages weigh nothing. A merged entry, which may have billions of offsets, has no weights.
///
/// # Errors
/// [`RecordError`]: the entry is shorter than its lengths say.
pub fn weights(entry: &Bytes) -> Result<Vec<u32>, RecordError> {
    if is_merged(entry) {
        return Ok(Vec::new());
    }
    let head = Head::read(entry)?;
    let mut weights = Vec::with_capacity(head.max_rows(entry));
    head.rows(entry, |nth, row| {
        weights.resize(nth as usize, 0);
        weights.push(u32::try_from(row.weight()).unwrap_or(u32::MAX));
    })?;
    weights.resize(head.messages as usize, 0);
    Ok(weights)
}

/// The messages of an encoded entry with their offsets, as slices of the entry. A compacted entry
/// returns only those that are left. The checksum was verified when the entry arrived, so none is
/// computed here.
///
/// # Errors
/// [`RecordError`]: the entry is shorter than its lengths say.
pub fn messages(entry: &Bytes) -> Result<Vec<(Offset, Message)>, RecordError> {
    let head = Head::read(entry)?;
    let mut messages = Vec::with_capacity(head.max_rows(entry));
    head.rows(entry, |nth, row| {
        messages.push((Offset(head.first_offset.0.saturating_add(u64::from(nth))), row.message(entry)));
    })?;
    Ok(messages)
}

/// Visits the [`messages`] of an encoded entry without taking references to it.
///
/// # Errors
/// [`RecordError`]: the entry is shorter than its lengths say.
pub fn rows<'a>(entry: &'a Bytes, mut visit: impl FnMut(Offset, Row<'a>)) -> Result<(), RecordError> {
    let head = Head::read(entry)?;
    Ok(head.rows(entry, |nth, row| visit(Offset(head.first_offset.0.saturating_add(u64::from(nth))), row))?)
}

/// Turns an entry of storage format 1 or 2 into one whose messages have envelopes. Any other entry, and one that cannot
/// be decoded, is left as it is. The result is for reading only: the replicas must store the same bytes.
pub fn add_envelopes(entry: &mut Bytes, codec: &dyn Codec) {
    if !entry.get(KIND).and_then(|code| Layout::from_code(*code)).is_some_and(|(layout, _)| layout == Layout::Table) {
        return;
    }
    let (Ok(head), Ok(mut messages)) = (Head::read(entry), messages(entry)) else { return };
    let mut scratch = BytesMut::new();
    for (_, message) in &mut messages {
        message.envelope = codec.bare_envelope(&message.properties).encode_into(&mut scratch);
    }
    let messages = || messages.iter().map(|(_, message)| message);
    let mut out = BytesMut::with_capacity(head.payload + messages().map(block::max_size).sum::<usize>());
    out.put_slice(&entry[..head.payload]);
    out[KIND] = Layout::Block.code(head.remaining_runs.is_some());
    block::write(messages(), &mut out);
    *entry = with_checksum(out);
}

fn with_checksum(mut entry: BytesMut) -> Bytes {
    let crc = crc_fast::crc32_iscsi(&entry[KIND..]).to_le_bytes();
    entry[..KIND].copy_from_slice(&crc);
    entry.freeze()
}

/// Verifies an encoded entry's checksum.
///
/// # Errors
/// [`RecordError::Checksum`], or too short to have one.
pub fn check(entry: &Bytes) -> Result<(), RecordError> {
    let mut reader = Reader::new(entry);
    let crc = reader.u32()?;
    if crc_fast::crc32_iscsi(reader.bytes(reader.remaining())?) == crc { Ok(()) } else { Err(RecordError::Checksum) }
}

/// Verifies an entry that was read from the store under this index: its checksum, and that it stands for this index.
///
/// # Errors
/// [`RecordError::Checksum`] or [`RecordError::Misplaced`], or the bytes are no entry at all.
pub fn verify(entry: &Bytes, index: Index) -> Result<Position, RecordError> {
    check(entry)?;
    let found = position(entry)?;
    if found.index == index || covers(entry, index) { Ok(found) } else { Err(RecordError::Misplaced(found.index)) }
}

struct Head {
    layout: Layout,
    position: Position,
    first_offset: Offset,
    messages: u32,
    time: u64,
    expiring: bool,
    committed: Index,
    /// The messages that remain in a compacted entry: the first message and the length of each run.
    remaining_runs: Option<Vec<(u32, u32)>>,
    /// The positions where the records end and where the messages begin.
    records: usize,
    payload: usize,
}

impl Head {
    fn read(entry: &Bytes) -> Result<Self, RecordError> {
        let mut reader = Reader::new(entry);
        reader.u32()?;
        let format = reader.u8()?;
        let (layout, is_compacted) = Layout::from_code(format).ok_or(RecordError::Format(format))?;
        let position = Position { epoch: Epoch(reader.u64()?), index: Index(reader.u64()?) };
        let first_offset = Offset(reader.u64()?);
        let messages = reader.u32()?;
        let records = FIXED.saturating_add(reader.u32()? as usize);
        let time = reader.u64()?;
        let marks = reader.u8()?;
        let expiring = marks & EXPIRING != 0;
        let committed = match marks >> DISTANCE_SHIFT {
            0 => Index(0),
            distance => Index(position.index.0.saturating_sub(distance.into())),
        };
        let mut remaining_runs = None;
        let mut payload = records;
        if is_compacted {
            let runs;
            (runs, payload) = compact::remaining_runs(entry, records, messages)?;
            remaining_runs = Some(runs);
        }
        if payload > entry.len() {
            return Err(RecordError::Malformed("cut short"));
        }
        Ok(Self {
            layout,
            position,
            first_offset,
            messages,
            time,
            expiring,
            committed,
            remaining_runs,
            records,
            payload,
        })
    }

    /// An upper bound for the number of stored messages, each of which takes at least two bytes.
    fn max_rows(&self, entry: &Bytes) -> usize {
        (self.messages as usize).min(entry.len() / 2)
    }

    /// Calls `visit` for each stored message, with the distance of its offset from the entry's first.
    fn rows<'a>(&self, entry: &'a Bytes, mut visit: impl FnMut(u32, Row<'a>)) -> Result<(), Malformed> {
        let whole = [(0, self.messages)];
        let mut runs = self.remaining_runs.as_deref().unwrap_or(&whole).iter();
        let stored = runs.clone().map(|(_, count)| count).sum();
        let mut nth = 0;
        let mut end = 0;
        self.layout.read(&entry[self.payload..], stored, |row| {
            if nth >= end
                && let Some((first, count)) = runs.next()
            {
                nth = *first;
                end = first + count;
            }
            visit(nth, row);
            nth = nth.saturating_add(row.span());
        })
    }
}

#[cfg(test)]
mod tests;
