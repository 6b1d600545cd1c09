//! The message metadata that a queue's rules need: priority, due time, body size, group and deduplication key. It is
//! read from each entry when that commits. For inherited messages, and for entries that are no longer in memory, the
//! log is read in order. Messages become ready in order, so an unread one blocks those after it.
//!
//! A queue without such rules checks only one flag per entry, unless a message has a TTL, a high priority, a delivery
//! time or a request for notifications.
//!
//! Offloaded messages are examined in their message index; see `offloaded`.

mod offloaded;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::block::Row;
use warren_message::{Codec, GroupKey, Message, group_hash};
use warren_queue::{Arrival, Kind, Membership, Queue, Rules};
use warren_queue_messages::ConsumerKey;
use warren_ranges::RangeSet;
use warren_replication::queue_state::QueueState;
use warren_replication::record;
use warren_replication::replica::Replica;
use warren_types::mutate;

use super::queued_keys::QueuedKeys;
use super::schedule::Schedule;
use crate::message_index::Metadata;
use crate::seek::{ReadTarget, Seek};
use offloaded::{Postponed, Source};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Intake {
    rules: Arc<Rules>,
    /// Committed messages that have not been examined yet.
    unexamined: RangeSet,
    /// Those of them that the queue does not have yet.
    absent: RangeSet,
    /// The messages with a delivery time or a request for notifications. They are never offloaded, because purges and
    /// acknowledgements must recognize them without the bucket.
    pinned: RangeSet,
    source: Source,
    /// Whether the last read that was started goes to the bucket.
    asks_bucket: bool,
    /// `None` until this leader has stopped waiting for the bucket.
    postponed: Option<Box<Postponed>>,
    /// Nothing is delivered before everything below this offset has been examined.
    inherited: u64,
    /// The messages below this offset may be in the queue without their priorities.
    reranked: u64,
    /// The shortest TTL that an examined message has had of its own, in milliseconds.
    pub(super) shortest_ttl: Option<u64>,
    pub(super) seek: Seek,
    /// The messages of a delay queue; empty in other queues.
    pub(super) schedule: Schedule,
    pub(super) keys: QueuedKeys,
}

/// A message that is being examined.
#[derive(Clone, Copy)]
struct Examined {
    offset: u64,
    /// When it was stored, in milliseconds since 1970.
    time: u64,
    /// Its priority in this queue.
    rank: u8,
    metadata: Metadata,
}

/// Whether these rules need the envelope of every message.
fn needs_envelopes(rules: &Rules) -> bool {
    rules.priorities.max_strict() > 0
        || rules.message_ttl.is_some()
        || rules.max_bytes.is_some()
        || rules.releases_keys()
        || rules.kind == Kind::Delayed
}

/// The rules that determine each message's metadata. While they stay the same, no message has to be examined again.
fn metadata_rules(rules: &Rules) -> (Option<u64>, bool, Option<&GroupKey>, u8) {
    (rules.message_ttl, rules.max_bytes.is_some(), rules.group_key(), rules.priorities.max_strict())
}

impl Intake {
    pub(super) fn new(rules: Arc<Rules>) -> Self {
        Self {
            rules,
            unexamined: RangeSet::default(),
            absent: RangeSet::default(),
            pinned: RangeSet::default(),
            source: Source::Store,
            asks_bucket: false,
            postponed: None,
            inherited: 0,
            reranked: 0,
            shortest_ttl: None,
            seek: Seek::default(),
            schedule: Schedule::default(),
            keys: QueuedKeys::default(),
        }
    }

    /// Applies changed rules. Existing messages are examined again if the new rules need other metadata.
    pub(super) fn adopt(
        &mut self,
        rules: Arc<Rules>,
        queue: Option<&mut Queue<ConsumerKey>>,
        queue_state: &QueueState,
    ) {
        let before = std::mem::replace(&mut self.rules, rules);
        if let Some(queue) = queue
            && metadata_rules(&before) != metadata_rules(&self.rules)
        {
            queue.clear_due_times();
            if before.priorities.max_strict() != self.rules.priorities.max_strict() {
                queue.clear_priorities();
                self.reranked = queue.next_offset();
            }
            // Groups are assigned in order, so a pending read must not overtake older messages.
            self.seek = Seek::default();
            self.source = Source::Store;
            self.schedule_examination(queue_state);
        }
    }

    fn schedule_examination(&mut self, queue_state: &QueueState) {
        let is_all = needs_envelopes(&self.rules) || self.rules.groups.is_some();
        let later = if is_all { queue_state.live() } else { queue_state.expiring() };
        later.iter().for_each(|range| self.unexamined.insert(range));
        if let Some(postponed) = &mut self.postponed {
            postponed.retain(later);
        }
    }

    /// After a takeover: returns the messages that are ready without being examined. The others are
    /// read from the log first.
    pub(super) fn inherit(&mut self, queue_state: &QueueState) -> Vec<Range<u64>> {
        self.inherited = queue_state.next_offset().0;
        self.schedule_examination(queue_state);
        self.absent = self.unexamined.clone();
        // The queue gets these with their reservations.
        queue_state.reserved().iter().for_each(|(offset, _)| _ = self.absent.remove_one(offset));
        let mut known = queue_state.live().clone();
        self.unexamined.iter().for_each(|range| known.remove(range));
        known.iter().collect()
    }

    /// Whether an inherited message has not been examined yet.
    pub(super) fn is_inheriting(&self) -> bool {
        self.unexamined.first().is_some_and(|first| first < self.inherited)
    }

    /// Whether any message has not been examined yet.
    pub(super) fn has_more(&self) -> bool {
        !self.unexamined.is_empty() || self.first_postponed().is_some()
    }

    /// The number of committed messages that the queue does not have yet.
    pub(super) fn absent_count(&self) -> u64 {
        self.absent.len()
    }

    pub(super) fn first_pinned(&self) -> Option<u64> {
        self.pinned.first()
    }

    /// The first message that has been neither examined nor postponed.
    pub(super) fn first_awaited(&self) -> Option<u64> {
        self.unexamined.first()
    }

    /// Whether this message has been neither examined nor postponed.
    pub(super) fn awaits(&self, offset: u64) -> bool {
        self.unexamined.contains(offset)
    }

    /// Adds the messages of a committed entry to the queue, or schedules their examination.
    pub(super) fn committed(
        &mut self,
        queue: &mut Queue<ConsumerKey>,
        first: u64,
        weights: &[u32],
        expiring: bool,
        entry: Option<&Bytes>,
        codec: &dyn Codec,
    ) {
        let offsets = first..first + weights.len() as u64;
        let is_plain = !expiring && !needs_envelopes(&self.rules);
        match entry {
            _ if !self.unexamined.is_empty() => self.add_absent(offsets),
            _ if is_plain && self.rules.groups.is_none() => queue.published(first, weights),
            Some(entry) if is_plain => {
                queue.published(first, weights);
                let time = record::time(entry).unwrap_or_default();
                if record::rows(entry, |offset, row| self.assign_group(queue, codec, time, offset.0, &row)).is_err() {
                    self.unexamined.insert(offsets);
                }
            }
            Some(entry) => {
                for_each_message(entry, |time, offset, message| self.examine(queue, codec, time, offset, message))
            }
            None => self.add_absent(offsets),
        }
    }

    fn add_absent(&mut self, offsets: Range<u64>) {
        self.absent.insert(offsets.clone());
        self.unexamined.insert(offsets);
    }

    /// Ends a message's wait for its examination. Returns whether it was waiting.
    #[inline]
    fn take(&mut self, offset: u64) -> bool {
        let was_unexamined = !self.unexamined.is_empty() && self.unexamined.remove_one(offset);
        if was_unexamined {
            self.absent.remove_one(offset);
        }
        self.postponed.as_mut().is_some_and(|postponed| postponed.offsets.remove_one(offset)) || was_unexamined
    }

    /// A message has left the queue.
    pub(super) fn settled(&mut self, offset: u64, live: &RangeSet) {
        self.take(offset);
        if !self.pinned.is_empty() {
            self.pinned.remove_one(offset);
        }
        self.schedule.settled(offset, live);
        if self.rules.releases_keys() {
            self.keys.remove(offset);
        }
    }

    /// The part of the log to read next, if any.
    pub(super) fn wanted(&mut self, replica: &Replica) -> Option<ReadTarget> {
        if self.seek.is_reading() {
            return None;
        }
        self.asks_bucket = false;
        let Some(first) = self.unexamined.first().or_else(|| self.first_postponed()) else {
            self.source = Source::Store;
            return None;
        };
        Some(match self.seek.next() {
            _ if self.source == Source::FirstLocalEntry => ReadTarget::Index(replica.offloaded().end, first),
            Some(ReadTarget::Index(index, from)) if from <= first => ReadTarget::Index(index, first),
            _ => ReadTarget::Offset(first),
        })
    }

    /// Handles the answer to a read.
    pub(super) fn read(&mut self, request: u64, entries: &[Bytes], queue: &mut Queue<ConsumerKey>, codec: &dyn Codec) {
        let Some(want) = self.seek.answered(request) else { return };
        if let Some(first) = entries.first() {
            self.store_answered(first, queue);
        }
        let mut last = None;
        for entry in entries {
            for_each_message(entry, |time, offset, message| {
                // Entries that are not committed yet may still change, so their messages are skipped.
                if self.take(offset) {
                    self.examine(queue, codec, time, offset, message);
                }
            });
            last = record::position(entry).ok().map(|position| position.index);
        }
        // Continuing after these entries spares a search from the log's last mark.
        let end = entries.last().and_then(|entry| record::offsets(entry).ok()).map_or(want, |offsets| offsets.end);
        self.seek.fell_short(last, end);
    }

    /// Adds a message to the queue, with the metadata from its envelope. `time` is that of its entry.
    fn examine(
        &mut self,
        queue: &mut Queue<ConsumerKey>,
        codec: &dyn Codec,
        time: u64,
        offset: u64,
        message: &Message,
    ) {
        let rules = &*self.rules;
        let envelope = message.envelope();
        self.keys.insert(rules, offset, &envelope.annotations);
        if rules.kind == Kind::Delayed && self.schedule.take(queue, time, offset, message, &envelope) {
            return;
        }
        let mut metadata = Metadata::of(message, &envelope, codec);
        if rules.kind == Kind::Delayed {
            metadata.ttl = Some(envelope.annotations.delay.unwrap_or(0).into());
        }
        let rank = rules.priorities.rank(envelope.priority, codec, message);
        self.add(queue, Examined { offset, time, rank, metadata });
        self.assign_group(queue, codec, time, offset, &message.row());
    }

    /// Adds a message to the queue, or updates it there.
    #[inline]
    fn add(&mut self, queue: &mut Queue<ConsumerKey>, Examined { offset, time, rank, metadata }: Examined) {
        // In a delay queue, only the delay counts, and publishers are not notified.
        let is_ordinary = self.rules.kind == Kind::Queue;
        if let Some(ttl) = metadata.ttl {
            self.shortest_ttl = Some(self.shortest_ttl.map_or(ttl, |shortest| shortest.min(ttl)));
        }
        let wait = metadata.ttl.into_iter().chain(self.rules.message_ttl.filter(|_| is_ordinary)).min();
        let due = wait.map(|wait| time.saturating_add(wait));
        let delivery_time = metadata.delivery_time.filter(|at| *at > time && is_ordinary);
        let is_delayed = delivery_time.is_some() && !queue.contains(offset);
        queue.arrived(Arrival { offset, priority: rank, due, weight: metadata.weight, body: metadata.payload });
        if offset < self.reranked && rank > 0 {
            queue.raise(offset, rank);
        }
        if is_delayed {
            queue.delay(offset, delivery_time);
        }
        if delivery_time.is_some() {
            self.pinned.insert_one(offset);
        }
        if metadata.notifies && is_ordinary {
            queue.watch(offset, metadata.check_after.map(|after| time.saturating_add(after)));
            self.pinned.insert_one(offset);
        }
    }

    fn assign_group(
        &mut self,
        queue: &mut Queue<ConsumerKey>,
        codec: &dyn Codec,
        published: u64,
        offset: u64,
        message: &Row<'_>,
    ) {
        let Some(key) = self.rules.group_key() else { return };
        let name = codec.group_name(key, message);
        self.join_group(queue, offset, published, name.as_deref());
    }

    fn join_group(&mut self, queue: &mut Queue<ConsumerKey>, offset: u64, published: u64, name: Option<&[u8]>) {
        // Groups are assigned in order.
        if let Some(postponed) = &mut self.postponed
            && postponed.offsets.first().is_some_and(|first| first < offset)
        {
            postponed.offsets.insert_one(offset);
            return;
        }
        mutate!(ForgetGroups: let name = name.filter(|_| offset >= self.inherited));
        queue.assign_group(offset, name.map(|name| Membership { hash: group_hash(name), name, published }));
    }
}

/// Calls `take` for each message of an entry, in order.
fn for_each_message(entry: &Bytes, mut take: impl FnMut(u64, u64, &Message)) {
    let (Ok(time), Ok(messages)) = (record::time(entry), record::messages(entry)) else { return };
    for (offset, message) in &messages {
        take(time, offset.0, message);
    }
}
