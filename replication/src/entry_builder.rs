//! Batches a leader's proposals into its next entry, and decides how long that entry may wait for more.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::block::Block;
use warren_message::{Message, RemoteQueue};
use warren_types::{Index, Moment, Offset, Process, Session};

use crate::keys::Key;
use crate::message::SettleReason;
use crate::notes::Note;
use crate::record::{Record, push_run, push_runs};
use crate::settings::Settings;

/// Consecutive sequence numbers, from `first` to `last` inclusive.
#[derive(Clone, Copy)]
pub(crate) struct SequenceRun {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

/// Records and messages of the next entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct EntryBuilder {
    pub(crate) records: Vec<Record>,
    /// The index in `records` of each position's note.
    positions: BTreeMap<Bytes, usize>,
    /// The first messages.
    pub(crate) blocks: Vec<Block>,
    /// The messages after the blocks.
    pub(crate) messages: Vec<Message>,
    /// The number of offsets that the messages occupy.
    pub(crate) offsets: u64,
    /// The approximate size of the entry.
    pub(crate) bytes: usize,
    /// The original time of the messages, if they are copied from another stream.
    pub(crate) copied_time: Option<u64>,
    /// When the entry started waiting.
    waiting_since: Option<Moment>,
    /// The deadline for sealing the entry, which requires a turn even if nothing else happens.
    pub(crate) due: Option<Moment>,
    /// Whether the entry has a message from a publisher with no other publish in flight. That publisher may be blocked
    /// until the entry is committed.
    awaited: bool,
    /// The message whose acknowledgement may wait for the next publish.
    lingering: Option<Offset>,
}

impl EntryBuilder {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether the entry should wait for more proposals (§4.1).
    ///
    /// A small entry waits while an earlier entry is about to be committed (`follows`). Otherwise it pauses briefly,
    /// but only if all of its publishers have several publishes in flight, so publishers that await each confirm are
    /// never delayed. An entry that has only acknowledgements always waits, and longer if it [lingers](Self::let_linger).
    pub(crate) fn should_wait(&mut self, now: Moment, follows: bool, pace: &Pace, settings: &Settings) -> bool {
        let mut latest = self.waiting_since.get_or_insert(now).plus_micros(settings.gather_delay);
        if self.lingers() {
            latest = latest.max(pace.next_publish_by);
        }
        let small = self.bytes < settings.gather_bytes && !self.needs_turn_time();
        let follows = self.only_acknowledges() || small && follows;
        let pauses = !follows && small && !self.is_awaited();
        self.due = pauses.then(|| latest.min(pace.next())).filter(|due| *due > now);
        self.due.is_some() || follows && now < latest
    }

    /// Lets the entry wait for the next publish if it has nothing but the acknowledgement of this message.
    pub(crate) fn let_linger(&mut self, acknowledged: Option<Offset>) {
        self.lingering = acknowledged;
    }

    /// Only one acknowledgement lingers, so that a crash repeats at most one more message.
    fn lingers(&self) -> bool {
        match (self.lingering, self.records.as_slice()) {
            (Some(Offset(offset)), [Record::Settle { reason: SettleReason::Acked, ranges }]) => {
                *ranges == [(offset, offset)]
            }
            _ => false,
        }
    }

    /// Whether a client may be blocked until this entry is committed.
    fn is_awaited(&self) -> bool {
        let can_wait = |record: &Record| match record {
            Record::Publish { .. } | Record::Refuse { .. } | Record::Duplicate { .. } | Record::Arrived { .. } => true,
            Record::Settle { reason, .. } => *reason == SettleReason::Acked,
            // A transaction without messages has just begun, and its producer waits for the commit.
            Record::Note(Note::Producer { state, .. }) => {
                state.as_ref().and_then(|it| it.open).is_none_or(|it| it.first.is_some())
            }
            _ => false,
        };
        self.awaited || !self.records.iter().all(can_wait)
    }

    /// Records whether the sender of a new publish may be waiting for its confirm. `floor` is the session's first
    /// unanswered publish, and `prev` precedes the new one.
    pub(crate) fn await_publisher(&mut self, floor: u64, prev: u64) {
        self.awaited |= prev < floor;
    }

    /// Whether the entry must carry the time of this turn, because its deduplication keys were checked against that
    /// time.
    fn needs_turn_time(&self) -> bool {
        self.records.iter().any(|record| matches!(record, Record::Keys { .. }))
    }

    /// Whether the entry has only acknowledgements. No client waits for their commit: they have already freed prefetch
    /// capacity, and the entry nodes resend them until they are committed (§6.8).
    pub(crate) fn only_acknowledges(&self) -> bool {
        let mut records = self.records.iter();
        records.all(|record| matches!(record, Record::Settle { reason: SettleReason::Acked, .. }))
    }

    pub(crate) fn epoch_start(&mut self, leader: Process, unclean: bool) {
        self.records.push(Record::EpochStart { leader, unclean });
    }

    #[inline]
    pub(crate) fn publish(&mut self, session: Session, floor: u64, run: SequenceRun, message: Message) {
        self.offsets += message.span();
        self.bytes += message.weight() + 16;
        self.messages.push(message);
        self.record_publish(session, floor, run);
    }

    /// Adds a block, which must precede all single messages.
    pub(crate) fn publish_block(&mut self, session: Session, floor: u64, runs: &[(u64, u64)], block: Block) {
        self.offsets += block.messages();
        self.bytes += block.as_bytes().len();
        self.blocks.push(block);
        for &(first, last) in runs {
            self.record_publish(session, floor, SequenceRun { first, last });
        }
    }

    #[inline]
    fn record_publish(&mut self, session: Session, floor: u64, run: SequenceRun) {
        if let Some(Record::Publish { session: last, floor: known, runs }) = self.records.last_mut()
            && *last == session
        {
            *known = floor.max(*known);
            push_runs(runs, run.first, run.last);
            return;
        }
        self.records.push(Record::Publish { session, floor, runs: vec![(run.first, run.last)] });
    }

    /// Adds a refused publish, with its message if that is kept.
    pub(crate) fn refuse(&mut self, session: Session, floor: u64, run: SequenceRun, message: Option<Message>) {
        self.bytes += 16;
        let keep = message.is_some();
        if let Some(message) = message {
            self.bytes += message.weight();
            self.offsets += message.span();
            self.messages.push(message);
        }
        if let Some(Record::Refuse { session: last, floor: known, runs, kept }) = self.records.last_mut()
            && *last == session
            && *kept == keep
        {
            *known = floor.max(*known);
            push_runs(runs, run.first, run.last);
            return;
        }
        self.records.push(Record::Refuse { session, floor, runs: vec![(run.first, run.last)], kept: keep });
    }

    pub(crate) fn duplicate(&mut self, session: Session, floor: u64, run: SequenceRun, offset: Option<Offset>) {
        self.bytes += 16;
        if let Some(Record::Duplicate { offset: None, session: last, floor: known, runs }) = self.records.last_mut()
            && offset.is_none()
            && *last == session
        {
            *known = floor.max(*known);
            push_runs(runs, run.first, run.last);
            return;
        }
        self.records.push(Record::Duplicate { offset, session, floor, runs: vec![(run.first, run.last)] });
    }

    pub(crate) fn arrived(&mut self, queue: RemoteQueue, floor: u64, run: SequenceRun) {
        self.bytes += 16;
        if let Some(Record::Arrived { queue: last, floor: known, runs }) = self.records.last_mut()
            && *last == queue
        {
            *known = floor.max(*known);
            push_runs(runs, run.first, run.last);
            return;
        }
        self.records.push(Record::Arrived { queue, floor, runs: vec![(run.first, run.last)] });
    }

    pub(crate) fn keys(&mut self, keys: Vec<(Key, u64)>, max_keys: u32) {
        self.bytes += keys.len() * 24;
        self.records.push(Record::Keys { keys, max_keys });
    }

    pub(crate) fn settle(&mut self, offsets: Vec<Offset>, cause: SettleReason) {
        if offsets.is_empty() {
            return;
        }
        self.bytes += offsets.len();
        self.add_settle(cause, |ranges| {
            for offset in offsets {
                // `u64::MAX` is not an offset, so that every range has an exclusive end.
                if offset.0 < u64::MAX {
                    push_run(ranges, offset.0);
                }
            }
        });
    }

    pub(crate) fn settle_ranges(&mut self, mut offsets: Vec<Range<u64>>, cause: SettleReason) {
        offsets.retain(|range| !range.is_empty());
        if offsets.is_empty() {
            return;
        }
        self.bytes += offsets.len() * 16;
        self.add_settle(cause, |ranges| ranges.extend(offsets.iter().map(|range| (range.start, range.end - 1))));
    }

    /// Adds ranges to the last record if it is a settle with the same reason, and to a new record otherwise.
    fn add_settle(&mut self, cause: SettleReason, add: impl FnOnce(&mut Vec<(u64, u64)>)) {
        let same = matches!(self.records.last(), Some(Record::Settle { reason, .. }) if *reason == cause);
        if !same {
            self.records.push(Record::Settle { reason: cause, ranges: Vec::new() });
        }
        if let Some(Record::Settle { ranges, .. }) = self.records.last_mut() {
            add(ranges);
        }
    }

    pub(crate) fn add_returns(&mut self, offsets: Vec<(Offset, u32)>) {
        if !offsets.is_empty() {
            self.bytes += offsets.len() * 8;
            self.records.push(Record::Return { offsets });
        }
    }

    pub(crate) fn reserve(&mut self, site: Bytes, first: u64, offsets: &[Offset]) {
        self.bytes += site.len() + offsets.len() * 8;
        self.records.push(Record::Reserve { site, first, runs: runs(offsets) });
    }

    pub(crate) fn reclaim(&mut self, offsets: &[Offset]) {
        self.bytes += offsets.len() * 8;
        self.records.push(Record::Reclaim { ranges: runs(offsets) });
    }

    pub(crate) fn note(&mut self, note: Note) {
        self.bytes += note.weight();
        // Within an entry, only the last position with a given name takes effect.
        if let Note::Position { name, .. } = &note {
            let nth = *self.positions.entry(name.clone()).or_insert(self.records.len());
            if let Some(Record::Note(earlier)) = self.records.get_mut(nth) {
                self.bytes -= std::mem::replace(earlier, note).weight();
                return;
            }
        }
        self.records.push(Record::Note(note));
    }

    /// The record in this entry that stores or removes the named position, if any.
    pub(crate) fn position(&self, name: &[u8]) -> Option<&Record> {
        self.records.get(*self.positions.get(name)?)
    }

    /// Makes the entry non-empty, so that its commit answers a request.
    pub(crate) fn flush(&mut self) {
        if self.records.last() != Some(&Record::Watermark(Offset(0))) {
            self.watermark(Offset(0));
        }
    }

    pub(crate) fn watermark(&mut self, offset: Offset) {
        self.records.push(Record::Watermark(offset));
    }

    pub(crate) fn end_session(&mut self, session: Session) {
        self.records.push(Record::EndSession(session));
    }

    pub(crate) fn end_origin(&mut self, queue: RemoteQueue) {
        self.records.push(Record::EndOrigin(queue));
    }
}

/// The longest pause between entries, in microseconds.
pub(crate) const MAX_PAUSE: u64 = 2_000;

/// The longest time after a publish in which the next one is expected, in microseconds.
pub(crate) const MAX_LINGER: u64 = 1_000_000;

/// Measures how long entries take to be committed, one entry at a time, and how often they have messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Pace {
    /// The entry that is being measured, and when it was sealed.
    measured: Option<(Index, Moment)>,
    /// How long the last measured entry took, in microseconds.
    latency: u64,
    /// When the last entry was sealed.
    sealed: Moment,
    /// When the last entry with messages was sealed.
    published: Option<Moment>,
    /// Until when another entry with messages is likely.
    next_publish_by: Moment,
}

impl Pace {
    pub(crate) fn sealed(&mut self, entry: Index, now: Moment) {
        self.measured.get_or_insert((entry, now));
        self.sealed = now;
    }

    /// Records an entry with messages, and expects the next one within twice the interval since the previous one. Nothing
    /// waits in a queue with rare publishes, where the ticks of the wait would cost more than an entry.
    pub(crate) fn published(&mut self, now: Moment) {
        let interval = self.published.replace(now).map(|previous| now.micros_since(previous));
        let wait = interval.filter(|interval| *interval < MAX_LINGER).map_or(0, |interval| 2 * interval);
        self.next_publish_by = now.plus_micros(wait.min(MAX_LINGER));
    }

    /// Whether an entry with messages is likely to follow soon.
    pub(crate) fn expects_publish(&self, now: Moment) -> bool {
        now < self.next_publish_by
    }

    pub(crate) fn committed(&mut self, through: Index, now: Moment) {
        if let Some((_, since)) = self.measured.take_if(|(entry, _)| *entry <= through) {
            self.latency = now.micros_since(since);
        }
    }

    /// The time at which an entry that can wait is sealed. Without this pause, a small machine would spend all of its
    /// CPU or disk time on entries, and the host might then throttle each of them.
    fn next(&self) -> Moment {
        self.sealed.plus_micros((2 * self.latency).min(MAX_PAUSE))
    }

    /// Whether an entry in flight is expected to commit within this many microseconds.
    pub(crate) fn is_within(self, micros: u64) -> bool {
        self.latency < micros
    }
}

fn runs(offsets: &[Offset]) -> Vec<(u64, u64)> {
    let mut runs = Vec::new();
    offsets.iter().for_each(|offset| push_run(&mut runs, offset.0));
    runs
}
