//! The stored form of the index. Names begin with a byte that no record of `records.rs` uses.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::QueueId;

use crate::limits::MAX_ID_BYTES;
use crate::ports::Position;
use crate::records::new_version;

/// The first byte of an entry's name. The group ID, [`SEPARATOR`] and the stream's ID follow.
pub(super) const ENTRY: u8 = b'o';
/// The first byte of a gap's name, which the stream's ID follows. Alone, it names the record of the first import.
pub(super) const GAP: u8 = b'u';
/// A byte that no text contains.
const SEPARATOR: u8 = 0xFF;
/// The first byte of an encoded entry.
const FORMAT: u8 = 1;
/// The authors of entries and gaps. A stream limits each author to half of its remaining names, which leaves room for
/// the records of groups and transactions.
const ENTRY_AUTHOR: u32 = 1;
const GAP_AUTHOR: u32 = 2;

/// A group's offset in one stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// The next offset to read. Clients give negative values their own meaning.
    pub offset: i64,
    /// The leader epoch of the last record that was read; -1 if unknown.
    pub leader_epoch: i32,
    /// The client's metadata, which is text.
    pub metadata: Bytes,
    /// As [`Position::user`].
    pub user: u32,
}

impl Committed {
    /// The offset that a stream's position stands for.
    pub(crate) fn of(position: Position) -> Self {
        let offset = i64::try_from(position.offset).unwrap_or(i64::MAX);
        Self { offset, leader_epoch: -1, metadata: position.metadata, user: 0 }
    }

    /// The position that the stream holds for it. A negative offset has none.
    pub(crate) fn position(&self) -> Option<Position> {
        let offset = u64::try_from(self.offset).ok()?;
        Some(Position { offset, metadata: self.metadata.clone(), time: 0, user: self.user })
    }

    /// The form in which a transaction holds it. That layout has no field for a leader epoch, so one precedes the metadata.
    pub(crate) fn staged(&self) -> Position {
        let metadata = match self.leader_epoch {
            -1 => self.metadata.clone(),
            epoch => [&[SEPARATOR][..], &epoch.to_be_bytes(), &self.metadata].concat().into(),
        };
        Position { offset: self.offset.cast_unsigned(), metadata, time: 0, user: self.user }
    }

    /// The inverse of [`Self::staged`].
    pub(crate) fn unstaged(position: &Position) -> Self {
        let split = position.metadata.strip_prefix(&[SEPARATOR]).and_then(<[u8]>::split_first_chunk);
        let (leader_epoch, metadata) = match split {
            Some((epoch, rest)) => (i32::from_be_bytes(*epoch), Bytes::copy_from_slice(rest)),
            None => (-1, position.metadata.clone()),
        };
        Self { offset: position.offset.cast_signed(), leader_epoch, metadata, user: position.user }
    }
}

/// Whether a stream's position is the one that it should hold for an offset.
pub(crate) fn agrees(offset: Option<&Committed>, position: Option<&Position>) -> bool {
    let stored = position.map(|it| (i64::try_from(it.offset).unwrap_or(i64::MAX), &it.metadata));
    offset.filter(|it| it.offset >= 0).map(|it| (it.offset, &it.metadata)) == stored
}

/// Identifies an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    /// The coordinator stream.
    pub(crate) table: QueueId,
    pub(crate) group: Bytes,
    pub(crate) stream: QueueId,
}

impl Key {
    /// The key for a position's name, if that can be a group ID.
    pub(super) fn of_position(table: QueueId, stream: QueueId, name: &[u8]) -> Option<Self> {
        let is_id = (1..=MAX_ID_BYTES).contains(&name.len()) && std::str::from_utf8(name).is_ok();
        is_id.then(|| Self { table, group: Bytes::copy_from_slice(name), stream })
    }

    /// The inverse of [`Self::name`].
    pub(super) fn parse(table: QueueId, name: &Bytes) -> Option<Self> {
        let (rest, stream) = name.strip_prefix(&[ENTRY])?.split_last_chunk()?;
        let group = name.slice_ref(rest.strip_suffix(&[SEPARATOR])?);
        Some(Self { table, group, stream: QueueId(u64::from_be_bytes(*stream)) })
    }

    pub(super) fn name(&self) -> Bytes {
        [&prefix(&self.group)[..], &self.stream.0.to_be_bytes()].concat().into()
    }
}

/// The beginning of the names of a group's entries.
pub(super) fn prefix(group: &[u8]) -> Bytes {
    [&[ENTRY][..], group, &[SEPARATOR]].concat().into()
}

/// The index's copy of one offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// `None` while a deletion is pending.
    pub(crate) offset: Option<Committed>,
    /// Whether the stream may still hold an earlier offset.
    pub(crate) is_pending: bool,
    /// The version of its record.
    #[serde(skip)]
    pub(crate) version: u64,
    /// When its record was written, in milliseconds since 1970; 0 until then.
    #[serde(skip)]
    pub(crate) time: u64,
}

impl Entry {
    /// An entry with a new version.
    pub(crate) fn new(offset: Option<Committed>, is_pending: bool) -> Self {
        Self { offset, is_pending, version: new_version(), time: 0 }
    }

    pub(super) fn decode(record: &Position) -> Option<Self> {
        let entry = postcard::from_bytes(record.metadata.strip_prefix(&[FORMAT])?).ok()?;
        Some(Self { version: record.offset, time: record.time, ..entry })
    }

    /// Its record. A completed deletion has none.
    pub(super) fn encode(&self) -> Result<Option<Position>, postcard::Error> {
        let metadata = postcard::to_extend(self, vec![FORMAT])?.into();
        let record = Position { offset: self.version, metadata, time: 0, user: ENTRY_AUTHOR };
        Ok((self.is_pending || self.offset.is_some()).then_some(record))
    }
}

pub(super) fn gap_name(stream: QueueId) -> Bytes {
    [&[GAP][..], &stream.0.to_be_bytes()].concat().into()
}

/// The inverse of [`gap_name`].
pub(super) fn gap_stream(name: &[u8]) -> Option<QueueId> {
    Some(QueueId(u64::from_be_bytes(name.strip_prefix(&[GAP])?.try_into().ok()?)))
}

/// The record of a gap or of the first import, with a new version.
pub(super) fn gap_record() -> Position {
    Position { offset: new_version(), user: GAP_AUTHOR, ..Position::default() }
}
