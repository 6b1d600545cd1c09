//! Spreads messages over message groups, and checks across all consumers that each group is delivered in order
//! and one message at a time. A message's group is its sequence number modulo the number of groups.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use warren_amqp::{FieldTable, PropertiesBuilder, Value};

use super::Stamp;

/// The maximum number of skipped messages that are remembered.
const MAX_SKIPPED: usize = 1 << 20;

/// The messages of one publisher in one group. Both fields hold a sequence number plus one, or 0 for none.
#[derive(Debug, Default)]
struct Progress {
    latest: AtomicU64,
    unacknowledged: AtomicU64,
}

/// The message groups of a run.
#[derive(Debug)]
pub struct Groups {
    count: u64,
    progress: Vec<Progress>,
    /// The publishers and sequence numbers of messages that a later one of their group has overtaken. They may
    /// have been refused, so they count only when they arrive.
    skipped: Mutex<BTreeSet<(u32, u64)>>,
    out_of_order: AtomicU64,
    overlapping: AtomicU64,
}

impl Groups {
    /// `count` groups, at least one, for publishers that are numbered from 0.
    #[must_use]
    pub fn new(count: u32, publishers: usize) -> Self {
        let count = count.max(1);
        Self {
            count: count.into(),
            progress: std::iter::repeat_with(Progress::default).take(count as usize * publishers).collect(),
            skipped: Mutex::default(),
            out_of_order: AtomicU64::new(0),
            overlapping: AtomicU64::new(0),
        }
    }

    /// The number of messages that were first delivered after a later one of their group.
    #[must_use]
    pub fn out_of_order(&self) -> u64 {
        self.out_of_order.load(Relaxed)
    }

    /// The number of messages that were delivered while another one of their group was unacknowledged.
    #[must_use]
    pub fn overlapping(&self) -> u64 {
        self.overlapping.load(Relaxed)
    }

    /// The encoded properties of each group's messages.
    pub(super) fn properties(&self, plain: &PropertiesBuilder) -> Vec<Bytes> {
        let headers = |group| Some(FieldTable::from([("x-group-id", Value::text(format!("g{group}")))]));
        (0..self.count).map(|group| PropertiesBuilder { headers: headers(group), ..plain.clone() }.encode()).collect()
    }

    fn progress(&self, stamp: &Stamp) -> Option<&Progress> {
        self.progress.get(usize::try_from(u64::from(stamp.publisher) * self.count + stamp.sequence % self.count).ok()?)
    }

    /// Records a delivery. Duplicates, which follow a lost connection, violate neither rule.
    pub(super) fn delivered(&self, stamp: &Stamp) {
        let Some(progress) = self.progress(stamp) else { return };
        let number = stamp.sequence.saturating_add(1);
        let latest = progress.latest.fetch_max(number, SeqCst);
        let is_overlapping = progress.unacknowledged.swap(number, SeqCst) != 0;
        let skipped = || self.skipped.lock().unwrap_or_else(PoisonError::into_inner);
        if number <= latest {
            self.out_of_order.fetch_add(u64::from(skipped().remove(&(stamp.publisher, stamp.sequence))), Relaxed);
            return;
        }
        if is_overlapping {
            self.overlapping.fetch_add(1, Relaxed);
        }
        let expected = if latest == 0 { stamp.sequence % self.count } else { (latest - 1).saturating_add(self.count) };
        if expected < stamp.sequence {
            let mut skipped = skipped();
            let missing = (expected..stamp.sequence).step_by(self.count as usize).take(MAX_SKIPPED - skipped.len());
            skipped.extend(missing.map(|sequence| (stamp.publisher, sequence)));
        }
    }

    /// Records an acknowledgement, before it is sent.
    pub(super) fn acknowledged(&self, stamp: &Stamp) {
        if let Some(progress) = self.progress(stamp) {
            // A duplicate may have taken its place.
            let _ = progress.unacknowledged.compare_exchange(stamp.sequence.saturating_add(1), 0, SeqCst, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The violations in two groups. Each batch of deliveries is acknowledged before the next one.
    fn violations(batches: &[&[u64]]) -> (u64, u64) {
        let groups = Groups::new(2, 2);
        let stamp = |sequence: &u64| Stamp { run: 0, publisher: 1, sequence: *sequence, intended: 0 };
        for batch in batches {
            batch.iter().for_each(|sequence| groups.delivered(&stamp(sequence)));
            batch.iter().for_each(|sequence| groups.acknowledged(&stamp(sequence)));
        }
        (groups.out_of_order(), groups.overlapping())
    }

    #[test]
    fn only_reordering_and_overlap_within_a_group_count() {
        assert_eq!(violations(&[&[1], &[3, 0], &[2], &[0], &[2], &[8]]), (0, 0), "duplicates and refusals");
        assert_eq!(violations(&[&[4], &[0], &[2], &[2]]), (2, 0));
        assert_eq!(violations(&[&[0, 1, 2]]), (0, 1));
    }
}
