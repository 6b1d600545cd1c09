//! The times at which messages expire or are transferred. Millions of messages may wait, so consecutive messages with
//! the same time form one run of 16 bytes.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use warren_ranges::{Element, PackedSet};

/// The maximum number of due messages per call, so that the shard's other queues get their turn.
pub const MAX_DUE: usize = 16_384;
/// Up to this many runs of messages that have left are kept.
const SWEEP_THRESHOLD: usize = 1_024;

const COUNT_BITS: u32 = 20;
const MAX_COUNT: u64 = (1 << COUNT_BITS) - 1;
/// Later times, which lie beyond the year 2500, count as this one.
const MAX_TIME: u64 = u64::MAX >> COUNT_BITS;

/// The time, the first offset and the number of messages, from the highest bits to the lowest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Run(u128);

impl Element for Run {
    const BYTES: usize = u128::BYTES;

    fn encode(self, to: &mut [u8]) {
        self.0.encode(to);
    }

    fn decode(from: &[u8]) -> Self {
        Self(u128::decode(from))
    }
}

impl Run {
    fn new(time: u64, offsets: Range<u64>) -> Self {
        let place = u128::from(time.min(MAX_TIME)) << 64 | u128::from(offsets.start);
        Self(place << COUNT_BITS | u128::from(offsets.end - offsets.start))
    }

    fn time(self) -> u64 {
        (self.0 >> (64 + COUNT_BITS)) as u64
    }

    fn offsets(self) -> Range<u64> {
        let first = (self.0 >> COUNT_BITS) as u64;
        first..first + (self.0 as u64 & MAX_COUNT)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Timetable {
    runs: PackedSet<Run>,
    /// The newest run, which may still grow.
    last: Option<Run>,
    swept_to: Option<Run>,
}

impl Timetable {
    pub(crate) fn put(&mut self, offset: u64, time: u64) {
        let continues = |run: &Run| {
            let offsets = run.offsets();
            run.time() == time && offsets.end == offset && offsets.end - offsets.start < MAX_COUNT
        };
        let first = self.last.take_if(|run| continues(run)).map_or(offset, |run| run.offsets().start);
        if let Some(run) = self.last.replace(Run::new(time, first..offset + 1)) {
            self.runs.insert(run);
        }
    }

    /// When the next message is due.
    pub(crate) fn next(&self) -> Option<u64> {
        self.runs.first().into_iter().chain(self.last).min().map(Run::time)
    }

    /// Removes and returns up to [`MAX_DUE`] messages that are due at this time, by due time. Some of them may have
    /// left the queue.
    pub(crate) fn take(&mut self, now: u64) -> Vec<u64> {
        self.take_with_times(now).into_iter().map(|(_, offset)| offset).collect()
    }

    /// Like [`Self::take`], but returns pairs of due time and offset.
    pub(crate) fn take_with_times(&mut self, now: u64) -> Vec<(u64, u64)> {
        if let Some(run) = self.last.take_if(|run| run.time() <= now) {
            self.runs.insert(run);
        }
        let mut due = Vec::new();
        while due.len() < MAX_DUE
            && let Some(run) = self.runs.take_from(Run::default(), |run| run.time() <= now)
        {
            let mut offsets = run.offsets();
            due.extend(offsets.by_ref().take(MAX_DUE - due.len()).map(|offset| (run.time(), offset)));
            if !offsets.is_empty() {
                self.runs.insert(Run::new(run.time(), offsets));
            }
        }
        due
    }

    /// The times and offsets from this time on, ascending. Some of these messages may have left the queue.
    pub(crate) fn iter_from(&self, time: u64) -> impl Iterator<Item = (u64, u64)> {
        let from = Run::new(time, 0..0);
        let mut runs = self.runs.iter_from(from).peekable();
        let mut last = self.last.filter(|last| *last >= from);
        let merged = std::iter::from_fn(move || {
            last.take_if(|last| runs.peek().is_none_or(|run| *last < *run)).or_else(|| runs.next())
        });
        merged.flat_map(|run| run.offsets().map(move |offset| (run.time(), offset)))
    }

    /// Whether [`Self::sweep`] may have work.
    #[inline]
    pub(crate) fn is_large(&self) -> bool {
        self.runs.len() > SWEEP_THRESHOLD
    }

    /// Incrementally removes the runs whose messages have all left. Call it whenever a message leaves, with the number
    /// of those that remain.
    #[inline]
    pub(crate) fn sweep(&mut self, remaining: u64, is_live: impl Fn(u64) -> bool) {
        if !self.is_large() || self.runs.len() as u64 <= remaining * 2 {
            return;
        }
        if remaining == 0 {
            return self.clear();
        }
        self.runs.sweep(&mut self.swept_to, |run| run.offsets().any(&is_live));
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// The number of runs, on which its memory depends.
    #[cfg(test)]
    pub(crate) fn runs(&self) -> usize {
        self.runs.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(times: &[u64]) -> Timetable {
        let mut table = Timetable::default();
        (0..).zip(times).for_each(|(offset, time)| table.put(offset, *time));
        table
    }

    #[test]
    fn messages_are_due_by_time_whatever_their_order() {
        let mut table = table(&[50, 50, 10, 70, 10]);
        assert_eq!((table.next(), table.take(9)), (Some(10), vec![]));
        assert_eq!(table.take(60), [2, 4, 0, 1]);
        assert_eq!((table.next(), table.take(70)), (Some(70), vec![3]));
        assert_eq!(table.next(), None);
    }

    #[test]
    fn the_newest_run_is_listed_in_its_place() {
        let table = table(&[50, 50, 10, u64::MAX, 10, 50]);
        assert_eq!(table.iter_from(11).collect::<Vec<_>>(), [(50, 0), (50, 1), (50, 5), (MAX_TIME, 3)]);
    }

    #[test]
    fn messages_of_one_time_are_one_run_and_are_taken_in_parts() {
        let mut table = table(&vec![5; MAX_DUE + 1]);
        assert_eq!((table.take(5).len(), table.runs()), (MAX_DUE, 1));
        assert_eq!((table.take(5), table.next()), (vec![MAX_DUE as u64], None));
    }

    #[test]
    fn runs_are_released_with_their_messages() {
        let mut table = table(&(0..100_000).map(|nth| nth * 7_919 % 100_003).collect::<Vec<_>>());
        for left in 1..=99_000 {
            table.sweep(100_000 - left, |offset| offset >= left);
            assert!(table.runs() as u64 <= 4 * (100_000 - left) + 10_000, "{} runs after {left}", table.runs());
        }
    }
}
