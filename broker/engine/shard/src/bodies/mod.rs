//! A bounded cache of the message bodies that leave the queue next, in whatever order that is.
//!
//! While the queue is short, the cache is filled from entries as they commit, so no read is needed. Otherwise the
//! leader predicts the next messages, and those that the cache lacks form a *plan*. A plan is read in log order, so it
//! reads each entry at most once. Plans start small, so that the first delivery is quick, and grow while their messages
//! are consumed.

mod cache;

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue::Counts;
use warren_ranges::RangeSet;
use warren_replication::record;
use warren_types::Index;

use crate::budget::Budget;
use crate::seek::{ReadTarget, Seek};
use crate::settings::Settings;
use cache::{Cache, Slot};

/// The bounds of a prediction in messages. The upper one bounds the time of the turn that makes it.
const MIN_PLAN: usize = 16;
const MAX_PLAN: usize = 1 << 17;
/// The factor by which each plan may exceed the previous one.
const GROWTH: usize = 8;
/// A queue in scattered order may cache this part of its log. Each plan then passes over the whole log.
const LOG_SHARE: u64 = 4;
/// The marks of a log are at most about this part of it apart.
const MARK_SHARE: u64 = 1_024;

/// The receivers of bodies. Each has an order of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    Consumers,
    Sites,
    Mover,
}

impl Destination {
    const ALL: [Self; 3] = [Self::Consumers, Self::Sites, Self::Mover];
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Bodies {
    cache: Cache,
    /// The messages to read, ascending.
    plan: VecDeque<u64>,
    /// Whether the last prediction was far from log order.
    is_scattered: bool,
    /// For each destination, the message that it waits for, and whether it has requested any since the last plan.
    destinations: [(Option<u64>, bool); 3],
    /// The first offset of the last entry that was cached behind a backlog, and the bytes of such entries since one of
    /// the newest messages was requested.
    unclaimed: (u64, usize),
    /// The number of messages that were taken since the last plan.
    taken: usize,
    /// The number of messages that the last plan for a missing one added, and the last plan that read ahead.
    added: (usize, usize),
    /// The mean size of a cached message in bytes, after the last read.
    mean: usize,
    /// The first offset and the index of the last entry that was read, and the offset after it.
    last_read: Option<(u64, Index, u64)>,
    pub(crate) seek: Seek,
}

impl Bodies {
    /// Removes and returns this message. If it is not in the cache, it is read next.
    #[inline]
    pub(crate) fn take(&mut self, offset: u64, destination: Destination, budget: &mut Budget) -> Option<Message> {
        let message = self.cache.get(offset);
        self.destinations[destination as usize] = (message.is_none().then_some(offset), true);
        if offset >= self.unclaimed.0 {
            self.unclaimed.1 = 0;
        }
        if message.is_some() {
            self.taken += 1;
            self.forget(offset, budget);
        }
        message
    }

    /// A copy of this message, if it is in the cache.
    pub(crate) fn get(&self, offset: u64) -> Option<Message> {
        self.cache.get(offset)
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.cache.contains(offset)
    }

    /// The message has left the queue, or a consumer has received it from elsewhere.
    #[inline]
    pub(crate) fn forget(&mut self, offset: u64, budget: &mut Budget) {
        self.change(budget, |cache| cache.remove(offset));
    }

    #[inline]
    fn change(&mut self, budget: &mut Budget, change: impl FnOnce(&mut Cache)) {
        budget.cached -= self.cache.bytes();
        change(&mut self.cache);
        budget.cached += self.cache.bytes();
    }

    /// Caches the messages of a committed entry if they are likely to leave soon. Call it before they are added to the
    /// queue.
    pub(crate) fn committed(
        &mut self,
        entry: &Bytes,
        messages: usize,
        queue: Counts,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        let is_short = queue.ready <= self.cache.len() as u64 && self.cache.bytes() < settings.queue_cache;
        // The older messages may wait for their groups, and the new ones may not have to.
        let may_overtake = queue.wanting && self.unclaimed.1 < settings.queue_cache / 4;
        let shard_limit = if queue.consumers == 0 { settings.shard_cache / 2 } else { settings.shard_cache };
        if !(is_short || may_overtake) || self.cache.bytes() >= 2 * settings.queue_cache || budget.cached >= shard_limit
        {
            return;
        }
        if !is_short {
            self.unclaimed =
                (record::offsets(entry).map_or(0, |offsets| offsets.start), self.unclaimed.1 + entry.len());
        }
        let mut slots = Vec::with_capacity(messages);
        if record::rows(entry, |offset, row| slots.push(Slot::new(offset.0, &row, entry))).is_ok() {
            self.change(budget, |cache| cache.insert(entry, slots, true));
        }
    }

    /// The bytes that this queue may cache. If the shard's cache is full, it gets a fair share of up to one read, which
    /// evicts other queues.
    fn limit(&self, log_bytes: u64, budget: &Budget, settings: &Settings) -> usize {
        let scattered =
            if self.is_scattered { usize::try_from(log_bytes / LOG_SHARE).unwrap_or(usize::MAX) } else { 0 };
        let free = settings.shard_cache.saturating_sub(budget.cached - self.cache.bytes());
        let fair = settings.read_bytes.min(settings.shard_cache / budget.caching.len().max(1));
        scattered.min(settings.shard_cache / 2).max(settings.queue_cache).min(free.max(fair))
    }

    /// The part of the log to read next, if any, and its size in bytes. `predict` returns up to the given number of
    /// messages that a destination needs next, in its order.
    pub(crate) fn wanted(
        &mut self,
        predict: impl Fn(Destination, usize) -> Vec<u64>,
        log_bytes: u64,
        budget: &mut Budget,
        settings: &Settings,
    ) -> Option<(ReadTarget, usize)> {
        if self.seek.is_reading() {
            return None;
        }
        let is_unplanned = |offset: u64| !self.cache.contains(offset) && self.plan.binary_search(&offset).is_err();
        let is_urgent = self.missing().any(is_unplanned);
        // Waiting until half of the messages are taken pays for the prediction.
        let is_due = self.plan.is_empty() && self.taken >= self.cache.len().max(1);
        if is_urgent || (is_due && budget.cached + self.mean <= settings.shard_cache) {
            self.make_plan(predict, is_urgent, log_bytes, budget, settings);
        }
        let first = *self.plan.front()?;
        let last = *self.plan.back()?;
        let wanted = match self.last_read {
            Some((_, index, end)) if first >= end => ReadTarget::Index(index.next(), first),
            Some((start, index, _)) if first >= start => ReadTarget::Index(index, first),
            _ => ReadTarget::Offset(first),
        };
        let is_contiguous = self.plan.len() > 1 && last - first < self.plan.len() as u64;
        let is_dense = is_contiguous || self.plan.len() as u64 > MARK_SHARE;
        let single = usize::try_from(log_bytes / MARK_SHARE).unwrap_or(usize::MAX).max(1);
        Some((wanted, if is_dense { settings.read_bytes } else { settings.read_bytes.min(single) }))
    }

    fn missing(&self) -> impl Iterator<Item = u64> + use<> {
        self.destinations.into_iter().filter_map(|(missing, _)| missing)
    }

    fn make_plan(
        &mut self,
        predict: impl Fn(Destination, usize) -> Vec<u64>,
        is_urgent: bool,
        log_bytes: u64,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        let limit = self.limit(log_bytes, budget, settings);
        let capacity = limit.checked_div(self.mean).unwrap_or(MIN_PLAN).clamp(1, 2 * MAX_PLAN);
        let destinations: Vec<Destination> =
            Destination::ALL.into_iter().filter(|destination| self.destinations[*destination as usize].1).collect();
        let predict = |count: usize| -> Vec<u64> {
            destinations
                .iter()
                .flat_map(|destination| predict(*destination, count.div_ceil(destinations.len())))
                .collect()
        };
        // Messages for which the prediction was wrong would otherwise fill the cache.
        if self.cache.bytes() > if is_urgent { limit } else { limit / 4 * 3 } {
            let mut kept = predict(if is_urgent { capacity / 2 } else { capacity });
            kept.sort_unstable();
            self.change(budget, |cache| cache.retain(|offset| kept.binary_search(&offset).is_ok()));
        }
        let last = if is_urgent { self.added.0 } else { self.added.0.max(self.added.1) };
        let more = (last * GROWTH).clamp(MIN_PLAN, MAX_PLAN).min(capacity);
        let mut next = predict(if is_urgent { more } else { capacity.min(self.cache.len() + more) });
        if next.len() > MIN_PLAN {
            self.is_scattered = next.windows(2).filter(|pair| pair[0] > pair[1]).count() * 3 > next.len();
        }
        next.extend(self.missing());
        next.retain(|offset| !self.cache.contains(*offset));
        next.sort_unstable();
        next.dedup();
        *(if is_urgent { &mut self.added.0 } else { &mut self.added.1 }) = next.len();
        self.plan = next.into();
        self.taken = 0;
        self.destinations = self.destinations.map(|(missing, _)| (missing, missing.is_some()));
    }

    /// Handles the answer to a read. `live` are the messages in the queue.
    pub(crate) fn read(
        &mut self,
        request: u64,
        entries: &[Bytes],
        live: &RangeSet,
        log_bytes: u64,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        if self.seek.answered(request).is_none() {
            return;
        }
        // The sizes of the planned messages were an estimate.
        let limit = self.limit(log_bytes, budget, settings);
        let before = (self.cache.len(), self.cache.bytes());
        let mut is_read = false;
        for entry in entries {
            let (Ok(offsets), Ok(position)) = (record::offsets(entry), record::position(entry)) else { break };
            let Some(first) = self.plan.front() else { break };
            self.last_read = Some((offsets.start, position.index, offsets.end));
            is_read = true;
            if *first < offsets.end {
                self.read_entry(entry, offsets.end, live, self.cache.bytes() < limit + limit / 4, budget);
            }
        }
        if let Some(mean) = (self.cache.bytes() - before.1).checked_div(self.cache.len() - before.0) {
            self.mean = if self.mean == 0 { mean } else { (self.mean * 7 + mean) / 8 };
        }
        if !is_read {
            self.plan = VecDeque::new();
            self.last_read = None;
        }
        // A destination that still lacks its message requests it again.
        for (missing, _) in &mut self.destinations {
            missing.take_if(|offset| self.plan.front().is_none_or(|first| *offset < *first));
        }
    }

    /// Caches the planned messages of an entry that ends at this offset. Without room, only missing ones are cached.
    fn read_entry(&mut self, entry: &Bytes, end: u64, live: &RangeSet, has_room: bool, budget: &mut Budget) {
        if !has_room {
            self.plan_only_missing();
        }
        let planned: Vec<u64> = self.plan.drain(..self.plan.partition_point(|offset| *offset < end)).collect();
        // If the plan ends in the middle of a run, the next one would read this entry again.
        let is_run = planned.len() > 1 && planned[planned.len() - 1] - planned[0] < planned.len() as u64;
        let rest_from = planned.last().filter(|_| is_run && self.plan.is_empty()).map_or(u64::MAX, |last| last + 1);
        let mut planned = planned.into_iter().peekable();
        let mut slots = Vec::new();
        let decoded = record::rows(entry, |offset, row| {
            while planned.next_if(|planned| *planned < offset.0).is_some() {}
            let is_wanted = planned.peek() == Some(&offset.0) || offset.0 >= rest_from;
            if is_wanted && live.contains(offset.0) && !self.cache.contains(offset.0) {
                slots.push(Slot::new(offset.0, &row, entry));
            }
        });
        if decoded.is_ok() {
            let is_sequential = !self.is_scattered;
            self.change(budget, |cache| cache.insert(entry, slots, is_sequential));
        }
    }

    /// Frees the spare capacity that a burst has left.
    pub(crate) fn shrink(&mut self) {
        self.cache.shrink();
        self.plan.shrink_to_fit();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.cache.len() == 0
    }

    /// Whether this destination waits for a read.
    pub(crate) fn is_awaited_by(&self, destination: Destination) -> bool {
        self.destinations[destination as usize].0.is_some()
    }

    /// Drops the cached messages, and plans no more reads than those that are awaited.
    pub(crate) fn evict(&mut self, budget: &mut Budget) {
        self.change(budget, |cache| *cache = Cache::default());
        self.plan_only_missing();
        self.added = (0, 0);
    }

    fn plan_only_missing(&mut self) {
        let missing: Vec<u64> = self.missing().collect();
        self.plan.retain(|offset| missing.contains(offset));
    }

    /// Drops everything.
    pub(crate) fn clear(&mut self, budget: &mut Budget) {
        budget.cached -= self.cache.bytes();
        *self = Self::default();
    }
}
