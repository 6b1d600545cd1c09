//! Keeps a stream's restored positions from skipping messages that are not from the backup.

use bytes::BytesMut;
use serde::Deserialize;
use warren_broker::storage::backup::{Record, decode, take};
use warren_replication::stream_state::StreamState;
use warren_types::Offset;

use super::manifest::SavedQueue;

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
    let mut state = StreamState::default();
    let mut record = BytesMut::new();
    state.next.0 = queue.next;
    Record::State(state).encode(&mut record);
    Some(record)
}

/// The records of a stream's state with all positions at `offset`, and the number of positions. `None` if a record is
/// not a valid state.
pub(super) fn move_all(records: &[u8], offset: u64) -> Option<(BytesMut, usize)> {
    let mut records = BytesMut::from(records);
    let mut moved = BytesMut::new();
    let mut count = 0;
    while let Some(record) = take(&mut records).ok()? {
        let Record::State(mut state) = decode(record).ok()? else { return None };
        count += state.move_positions(Offset(offset));
        Record::State(state).encode(&mut moved);
    }
    Some((moved, count))
}
