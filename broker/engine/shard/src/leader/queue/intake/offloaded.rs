//! Examines offloaded messages in their message indexes, and *postpones* them if a request waits for that, or if the
//! bucket fails or is slow (§7.7).
//!
//! Postponed messages are in the queue without their metadata, so they can be counted, claimed, settled and purged.
//! Their order is unknown, so the queue delivers, expires and drops nothing until they have been examined.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_queue::Queue;
use warren_queue_messages::ConsumerKey;
use warren_ranges::RangeSet;
use warren_replication::record;
use warren_replication::replica::Replica;
use warren_types::{Index, Moment};

use super::{Examined, Intake};
use crate::message_index::IndexedEntry;
use crate::seek::Seek;

/// How long claims and settles wait for a bucket that keeps answering.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Where the next read goes if its entry is local.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Source {
    Store,
    /// The bucket, as long as it answers. Indexes are much smaller than the local entries.
    Bucket {
        since: Moment,
    },
    /// The read skips the offloaded entries, whose messages are then postponed.
    FirstLocalEntry,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Postponed {
    /// With message groups, this includes all later messages.
    pub(super) offsets: RangeSet,
    /// Deliveries wait for those below this offset. Under load, the examination may never reach the newest message.
    awaited_below: u64,
    /// The entry that followed the offloaded ones.
    local_entry: Index,
    /// Its first offset.
    local_offset: u64,
}

impl Postponed {
    /// Forgets the messages that changed rules no longer need to examine.
    pub(super) fn retain(&mut self, needed: &RangeSet) {
        let mut before = std::mem::take(&mut self.offsets);
        for range in needed.iter() {
            before.take(range, |kept| self.offsets.insert(kept));
        }
    }
}

impl Intake {
    pub(super) fn first_postponed(&self) -> Option<u64> {
        self.postponed.as_ref()?.offsets.first()
    }

    /// Whether the order of the queue depends on postponed messages.
    #[inline]
    pub(crate) fn awaits_bucket(&self) -> bool {
        self.postponed.as_ref().is_some_and(|it| it.offsets.first().is_some_and(|first| first < it.awaited_below))
    }

    /// An entry at or before the one that holds this message.
    pub(crate) fn entry_before(&self, offset: u64, replica: &Replica) -> Index {
        match &self.postponed {
            _ if self.pinned.first().is_some_and(|first| first <= offset) => replica.offloaded().end,
            Some(postponed) if postponed.local_offset <= offset => postponed.local_entry,
            _ => Index(0),
        }
    }

    /// The entries whose message indexes the next read should use.
    pub(crate) fn indexed_entries(&self, replica: &Replica) -> Range<Index> {
        let offloaded = replica.offloaded();
        match (self.source, replica.archive()) {
            (Source::Bucket { .. }, Some(archive)) if !offloaded.is_empty() => offloaded.start..archive.end.next(),
            _ => offloaded,
        }
    }

    /// A read of message indexes has started.
    pub(crate) fn asked_bucket(&mut self) {
        self.asks_bucket = true;
    }

    /// Whether messages that are not postponed wait for an answer of the bucket.
    pub(crate) fn is_held_by_bucket(&self) -> bool {
        self.asks_bucket && self.seek.is_reading() && !self.unexamined.is_empty()
    }

    /// Abandons the pending read, so that the next one postpones the offloaded messages.
    pub(crate) fn skip_bucket(&mut self) {
        self.seek = Seek::default();
        self.source = Source::FirstLocalEntry;
    }

    /// Examines those messages of an entry that wait for it.
    pub(crate) fn examine_indexed(&mut self, entry: &IndexedEntry<'_>, queue: &mut Queue<ConsumerKey>) {
        for message in &entry.messages {
            let offset = entry.offsets.start.saturating_add(message.distance);
            if !self.take(offset) {
                continue;
            }
            let metadata = message.metadata;
            let rank = self.rules.priorities.rank_with(
                metadata.priority,
                || message.has_priority,
                || message.implied_priority,
            );
            self.add(queue, Examined { offset, time: entry.time, rank, metadata });
            if self.rules.groups.is_some() {
                self.join_group(queue, offset, entry.time, Some(&*message.group).filter(|name| !name.is_empty()));
            }
        }
    }

    /// Chooses the source of the next read after one of message indexes.
    pub(crate) fn bucket_answered(&mut self, has_succeeded: bool, queue: &Queue<ConsumerKey>, now: Moment) {
        let since = if let Source::Bucket { since } = self.source { since } else { now };
        let is_late = Duration::from_micros(now.micros_since(since)) >= MAX_WAIT;
        self.source = if (is_late || !has_succeeded) && !self.unexamined.is_empty() {
            Source::FirstLocalEntry
        } else if has_succeeded {
            Source::Bucket { since }
        } else {
            Source::Store
        };
        if let Some(postponed) = &mut self.postponed {
            postponed.awaited_below = postponed.awaited_below.max(queue.next_offset());
        }
    }

    /// A read of the store has begun with this entry. Postpones the messages that the read has skipped.
    pub(super) fn store_answered(&mut self, entry: &Bytes, queue: &mut Queue<ConsumerKey>) {
        if std::mem::replace(&mut self.source, Source::Store) != Source::FirstLocalEntry {
            return;
        }
        let (Ok(position), Ok(offsets)) = (record::position(entry), record::offsets(entry)) else { return };
        let postponed = self.postponed.get_or_insert_default();
        postponed.local_entry = position.index;
        postponed.local_offset = offsets.start;
        self.unexamined.take(0..offsets.start, |skipped| postponed.offsets.insert(skipped));
        self.absent.take(0..offsets.start, |skipped| queue.add_unexamined(skipped));
        postponed.awaited_below = queue.next_offset();
        self.reranked = self.reranked.max(offsets.start);
    }
}
