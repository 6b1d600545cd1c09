//! Keeps a stream's restored positions from skipping messages that are not from the backup.

use bytes::{Buf, BufMut, BytesMut};
use serde::Deserialize;
use warren_broker::backup::{Record, decode, take};
use warren_replication::stream_state::StreamState;

use super::manifest::SavedQueue;

/// The kinds of notes in an encoded [`StreamState`]. Backups contain them, so their layouts never change.
const PRODUCER: u8 = 7;
const POSITION: u8 = 8;
const AUTHORED_POSITION: u8 = 15;

/// The offsets of a stream, as its leader reports them.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Bounds {
    pub(super) first_offset: u64,
    committed_offset: i64,
}

impl Bounds {
    fn end(self) -> u64 {
        self.committed_offset.saturating_add(1).unsigned_abs()
    }

    pub(super) fn is_empty(self) -> bool {
        self.first_offset >= self.end()
    }

    /// Whether the stream has offsets that the backup does not have. `prefix` is the record of its saved state.
    pub(super) fn exceeds(self, queue: &SavedQueue, prefix: &[u8]) -> bool {
        let compacted = match decode(prefix.to_vec().into()) {
            Ok(Record::SavedState(saved)) => saved.compacted.first(),
            _ => None,
        };
        let messages = queue.files.iter().flat_map(|file| &file.numbers).map(|(first, _)| *first);
        self.first_offset < messages.chain(compacted).fold(queue.next, u64::min) || self.end() > queue.next
    }
}

/// The record of a state that only moves the stream's end to that of the backup; `None` if its messages do that.
pub(super) fn end_record(queue: &SavedQueue) -> Option<BytesMut> {
    if queue.files.iter().flat_map(|file| &file.numbers).any(|(_, last)| last + 1 == queue.next) {
        return None;
    }
    let (mut state, mut record) = (StreamState::default(), BytesMut::new());
    state.next.0 = queue.next;
    Record::State(state).encode(&mut record);
    Some(record)
}

/// The records of a stream's state with all positions at `offset`, and the number of positions. `None` if a record is
/// not a valid state.
pub(super) fn move_all(records: &[u8], offset: u64) -> Option<(BytesMut, usize)> {
    let (mut records, mut moved, mut count) = (BytesMut::from(records), BytesMut::new(), 0);
    while let Some(record) = take(&mut records).ok()? {
        let Record::State(state) = decode(record).ok()? else { return None };
        let mut encoded = BytesMut::new();
        state.encode(&mut encoded);
        let mut editor = Editor { from: &encoded, to: Vec::new() };
        // The next offset, the range of deleted offsets, and the number of live ones.
        editor.numbers(4)?;
        for _ in 0..editor.number()? {
            count += usize::from(editor.note(offset)?);
        }
        Record::State(StreamState::decode(&editor.to).ok()?).encode(&mut moved);
    }
    Some((moved, count))
}

/// Copies an encoded [`StreamState`] field by field.
struct Editor<'a> {
    from: &'a [u8],
    to: Vec<u8>,
}

impl Editor<'_> {
    /// Copies a note, and returns whether it is a position. A position gets this offset.
    fn note(&mut self, offset: u64) -> Option<bool> {
        let kind = self.byte()?;
        self.text()?;
        // Every note of a state has a value.
        self.byte()?;
        match kind {
            PRODUCER => {
                self.numbers(2)?;
                for _ in 0..3 {
                    let is_set = self.byte()? != 0;
                    self.numbers(is_set.into())?;
                }
                let recent = self.number()?;
                self.numbers(recent.checked_mul(3)?)?;
            }
            POSITION | AUTHORED_POSITION => {
                self.read()?;
                self.write(offset);
                self.text()?;
                self.number()?;
                if kind == AUTHORED_POSITION {
                    self.number()?;
                    self.byte()?;
                }
            }
            _ => return None,
        }
        Some(kind != PRODUCER)
    }

    fn byte(&mut self) -> Option<u8> {
        self.from.try_get_u8().ok().inspect(|byte| self.to.push(*byte))
    }

    fn text(&mut self) -> Option<()> {
        let length = usize::try_from(self.number()?).ok()?;
        self.to.put_slice(self.from.split_off(..length)?);
        Some(())
    }

    fn numbers(&mut self, count: u64) -> Option<()> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    fn number(&mut self) -> Option<u64> {
        self.read().inspect(|number| self.write(*number))
    }

    fn read(&mut self) -> Option<u64> {
        let length = self.from.iter().position(|byte| *byte < 0x80)? + 1;
        Some(self.from.split_off(..length)?.iter().rev().fold(0, |number, byte| (number << 7) | u64::from(byte & 0x7f)))
    }

    fn write(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.to.push((number & 0x7f) as u8 | 0x80);
            number >>= 7;
        }
        self.to.push(number as u8);
    }
}
