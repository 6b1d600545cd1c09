//! Turns a queue's state and the entries of its log into the records of a backup. It does no I/O.

use bytes::{Bytes, BytesMut};
use warren_convert::CODEC;
use warren_message::Message;
use warren_ranges::RangeSet;
use warren_replication::queue_state::QueueState;
use warren_replication::record;
use warren_replication::saved_state::SavedState;
use warren_replication::stream_state::StreamState;
use warren_shard::schedule::DueTimes;
use warren_types::{Offset, Position};

use super::{Note, Record, Saved, Wanted};

/// Finds the messages that are live in one state of a queue.
pub struct Extraction<'a> {
    state: &'a QueueState,
    wanted: Wanted,
    /// The live offsets that no entry has explained yet.
    missing: RangeSet,
    compacted: RangeSet,
    due: DueTimes,
    stream: Option<StreamState>,
}

impl<'a> Extraction<'a> {
    /// Begins with all live messages missing.
    #[must_use]
    pub fn new(state: &'a QueueState, wanted: Wanted) -> Self {
        let missing = state.live().clone();
        let stream = wanted.has_state.then(|| StreamState::of(state));
        Self { state, wanted, missing, compacted: RangeSet::new(), due: DueTimes::default(), stream }
    }

    /// Notes an entry's schedule commands. A delay queue needs this for all entries before [`Self::messages`].
    pub fn learn(&mut self, entry: &Bytes) {
        for_each_live(entry, self.state.live(), |_, time, message| self.due.learn(time, message));
    }

    /// Passes the live messages of the next verified entry to `take`. An entry `is_original` unless it has replaced a
    /// damaged one after the state was taken.
    pub fn messages(&mut self, mut entry: Bytes, is_original: bool, mut take: impl FnMut(Saved)) {
        let live = self.state.live();
        let start = live.first().unwrap_or(0);
        // A replacement may lack the bodies of messages that were settled after the snapshot. They count as missing,
        // except in a stream, where only key compaction removes bodies.
        let may_lack_bodies = self.wanted.has_state || is_original;
        record::add_envelopes(&mut entry, CODEC);
        // Key compaction has removed these messages. In a queue, they were settled by a leader that an unclean election
        // superseded (§6.3).
        for gone in record::gone(&entry).into_iter().flatten().filter(|_| may_lack_bodies) {
            self.missing.take(gone, |live| self.compacted.insert(live));
        }
        for_each_live(&entry, live, |offset, time, message| {
            self.missing.remove(offset..offset + message.span());
            if let Some(stream) = self.stream.as_mut().filter(|_| offset < start) {
                stream.set_deleted(Offset(offset), live);
            }
            let time = if self.wanted.is_delay_queue { self.due.of(offset, time, message) } else { Some(time) };
            if let Some(time) = time {
                take(Saved { offset: Offset(offset), time, message: message.clone() });
            }
        });
    }

    /// Whether all live messages have been found.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// The [`Note::Read`] that concludes the messages.
    #[must_use]
    pub fn finish(self) -> Note {
        let Self { state, wanted: Wanted { has_state, has_saved_state, .. }, missing, compacted, stream, .. } = self;
        let missing = missing.iter().map(|range| (range.start, range.end - 1)).collect();
        let next = state.next_offset().0;
        let mut records = BytesMut::new();
        // Earlier releases can restore a stream whose messages imply its state.
        let lacks_last = next > 0 && (!state.live().contains(next - 1) || compacted.contains(next - 1));
        let stream = stream.filter(|stream| !stream.is_empty() || lacks_last);
        stream.into_iter().flat_map(StreamState::split).for_each(|part| Record::State(part).encode(&mut records));
        let compacted = if has_state { compacted } else { RangeSet::new() };
        let saved_state = if has_saved_state { saved_state(state, compacted) } else { Vec::new() };
        Note::Read { next, missing, state: records.into(), saved_state }
    }
}

/// The record of a queue's [`SavedState`]; empty if its messages imply it.
fn saved_state(state: &QueueState, compacted: RangeSet) -> Vec<u8> {
    // Without a version, an unchanged state stays in an unchanged file.
    let mut saved = SavedState { version: Position::default(), compacted, ..SavedState::of(state) };
    saved.close_gaps(state.live());
    let mut record = BytesMut::new();
    if !saved.is_empty() {
        Record::SavedState(saved).encode(&mut record);
    }
    record.into()
}

/// Whether a message, or any part of a batch, is live.
pub(crate) fn is_live(live: &RangeSet, offset: Offset, message: &Message) -> bool {
    live.first_from(offset.0).is_some_and(|first| first < offset.0 + message.span())
}

/// Calls `take` for each live message of a verified entry, with its offset and the entry's time.
fn for_each_live(entry: &Bytes, live: &RangeSet, mut take: impl FnMut(u64, u64, &Message)) {
    let offsets = record::offsets(entry).unwrap_or_default();
    if live.first_from(offsets.start).is_none_or(|next| next >= offsets.end) {
        return;
    }
    let (Ok(time), Ok(messages)) = (record::time(entry), record::messages(entry)) else { return };
    for (offset, message) in messages.iter().filter(|(offset, message)| is_live(live, *offset, message)) {
        take(offset.0, time, message);
    }
}
