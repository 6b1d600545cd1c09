//! The message metadata that a queue's rules need: priority, due time, body size, group and deduplication key. It is
//! read from each entry when that commits. For inherited messages, and for entries that are no longer in memory, the
//! log is read in order. Messages become ready in order, so an unread one blocks those after it.
//!
//! A queue without such rules checks only one flag per entry, unless a message has a TTL, a high priority, a delivery
//! time or a request for notifications.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::block::Row;
use warren_message::{Codec, Envelope, GroupKey, Message, group_hash};
use warren_queue::{Arrival, Kind, Membership, Queue, Rules};
use warren_queue_messages::ConsumerKey;
use warren_ranges::RangeSet;
use warren_replication::mutation::{self, Mutation};
use warren_replication::queue_state::QueueState;
use warren_replication::record;

use super::queued_keys::QueuedKeys;
use super::schedule::Schedule;
use crate::seek::{ReadTarget, Seek};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Intake {
    rules: Arc<Rules>,
    /// Committed messages that have not been examined yet.
    unexamined: RangeSet,
    /// Nothing is delivered before everything below this offset has been examined.
    inherited: u64,
    /// The messages below this offset were in the queue when its priorities changed.
    reranked: u64,
    pub(super) seek: Seek,
    /// The messages of a delay queue; empty in other queues.
    pub(super) schedule: Schedule,
    pub(super) keys: QueuedKeys,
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
            inherited: 0,
            reranked: 0,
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
            self.schedule_examination(queue_state);
        }
    }

    fn schedule_examination(&mut self, queue_state: &QueueState) {
        let is_all = needs_envelopes(&self.rules) || self.rules.groups.is_some();
        let later = if is_all { queue_state.live() } else { queue_state.expiring() };
        later.iter().for_each(|range| self.unexamined.insert(range));
    }

    /// After a takeover: returns the messages that are ready without being examined. The others are
    /// read from the log first.
    pub(super) fn inherit(&mut self, queue_state: &QueueState) -> Vec<std::ops::Range<u64>> {
        self.inherited = queue_state.next_offset().0;
        self.schedule_examination(queue_state);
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
        !self.unexamined.is_empty()
    }

    /// The first message that has not been examined yet.
    pub(super) fn first_awaited(&self) -> Option<u64> {
        self.unexamined.first()
    }

    /// Whether this message has not been examined yet.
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
            _ if !self.unexamined.is_empty() => self.unexamined.insert(offsets),
            _ if is_plain && self.rules.groups.is_none() => queue.published(first, weights),
            Some(entry) if is_plain => {
                queue.published(first, weights);
                let time = record::time(entry).unwrap_or_default();
                if record::rows(entry, |offset, row| self.assign_group(queue, codec, (time, offset.0, &row))).is_err() {
                    self.unexamined.insert(offsets);
                }
            }
            Some(entry) => {
                for_each_message(entry, |time, offset, message| self.examine(queue, codec, (time, offset, message)))
            }
            None => self.unexamined.insert(offsets),
        }
    }

    /// A message has left the queue.
    pub(super) fn settled(&mut self, offset: u64, live: &RangeSet) {
        if !self.unexamined.is_empty() {
            self.unexamined.remove_one(offset);
        }
        self.schedule.settled(offset, live);
        if self.rules.releases_keys() {
            self.keys.remove(offset);
        }
    }

    /// The part of the log to read next, if any.
    pub(super) fn wanted(&mut self) -> Option<ReadTarget> {
        if self.seek.is_reading() {
            return None;
        }
        let first = self.unexamined.first()?;
        Some(match self.seek.next() {
            Some(ReadTarget::Index(index, from)) if from <= first => ReadTarget::Index(index, first),
            _ => ReadTarget::Offset(first),
        })
    }

    /// Handles the answer to a read.
    pub(super) fn read(&mut self, request: u64, entries: &[Bytes], queue: &mut Queue<ConsumerKey>, codec: &dyn Codec) {
        let Some(want) = self.seek.answered(request) else { return };
        let mut last = None;
        for entry in entries {
            for_each_message(entry, |time, offset, message| {
                // Entries that are not committed yet may still change, so their messages are skipped.
                if self.unexamined.remove_one(offset) {
                    self.examine(queue, codec, (time, offset, message));
                }
            });
            last = record::position(entry).ok().map(|position| position.index);
        }
        // Continuing after these entries spares a search from the log's last mark.
        let end = entries.last().and_then(|entry| record::offsets(entry).ok()).map_or(want, |offsets| offsets.end);
        self.seek.fell_short(last, end);
    }

    /// Adds a message to the queue, with the metadata from its envelope.
    fn examine(&mut self, queue: &mut Queue<ConsumerKey>, codec: &dyn Codec, stored: (u64, u64, &Message)) {
        let (rules, (time, offset, message)) = (&*self.rules, stored);
        let envelope = message.envelope();
        self.keys.insert(rules, offset, &envelope.annotations);
        if rules.kind == Kind::Delayed && self.schedule.take(queue, stored, &envelope) {
            return;
        }
        let is_delayed = |at: &u64| *at > time && rules.kind == Kind::Queue && !queue.contains(offset);
        let delivery_time = envelope.annotations.delivery_time.filter(is_delayed);
        let arrival = arrival(rules, codec, stored, &envelope);
        queue.arrived(arrival);
        if offset < self.reranked && arrival.priority > 0 {
            queue.raise(offset, arrival.priority);
        }
        if delivery_time.is_some() {
            queue.delay(offset, delivery_time);
        }
        self.assign_group(queue, codec, (time, offset, &message.row()));
        // Publishers are not notified about a delay queue.
        if let Some(notify) = envelope.annotations.notify.filter(|_| rules.kind == Kind::Queue) {
            queue.watch(offset, notify.check_after.map(|after| time.saturating_add(after)));
        }
    }

    fn assign_group(&self, queue: &mut Queue<ConsumerKey>, codec: &dyn Codec, stored: (u64, u64, &Row<'_>)) {
        let (Some(key), (published, offset, message)) = (self.rules.group_key(), stored) else { return };
        let is_forgotten = mutation::on(Mutation::ForgetGroups) && offset < self.inherited;
        let name = codec.group_name(key, message).filter(|_| !is_forgotten);
        queue.assign_group(offset, name.as_deref().map(|name| Membership { hash: group_hash(name), name, published }));
    }
}

/// Calls `take` for each message of an entry, in order.
fn for_each_message(entry: &Bytes, mut take: impl FnMut(u64, u64, &Message)) {
    let (Ok(time), Ok(messages)) = (record::time(entry), record::messages(entry)) else { return };
    for (offset, message) in &messages {
        take(time, offset.0, message);
    }
}

fn arrival(
    rules: &Rules,
    codec: &dyn Codec,
    (time, offset, message): (u64, u64, &Message),
    envelope: &Envelope,
) -> Arrival {
    let wait = match rules.kind {
        Kind::Delayed => Some(envelope.annotations.delay.unwrap_or(0).into()),
        _ => envelope.ttl.into_iter().chain(rules.message_ttl).min(),
    };
    Arrival {
        offset,
        priority: rules.priorities.rank(envelope.priority, codec, message),
        due: wait.map(|wait| time.saturating_add(wait)),
        weight: crate::leader::weight(message),
        body: u32::try_from(codec.payload_size(message)).unwrap_or(u32::MAX),
    }
}
