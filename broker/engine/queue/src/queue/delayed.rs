//! Messages that nobody gets before a certain time: those that a client has returned while the
//! queue delays retries, those with a delivery time, and in a delay queue those whose time was changed. After that time each is
//! ready again, in its place.

use std::hash::Hash;

use serde::{Deserialize, Serialize};

use super::Queue;
use crate::lanes::Lanes;
use crate::timetable::Timetable;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Delayed {
    /// With the lanes to which they return.
    messages: Lanes,
    times: Timetable,
    /// The queue is a delay queue: the times here stand for the messages' own due times.
    pub(super) is_delay_queue: bool,
}

impl Delayed {
    pub(super) fn len(&self) -> u64 {
        self.messages.len()
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        !self.messages.is_empty() && self.messages.contains(offset)
    }

    /// The message has come due by its own time. True if it leaves the queue by that.
    pub(super) fn expire(&mut self, offset: u64) -> bool {
        !self.is_delay_queue && self.remove(offset)
    }

    /// The message leaves the queue. True if it rested.
    pub(super) fn remove(&mut self, offset: u64) -> bool {
        !self.messages.is_empty() && self.take(offset).is_some()
    }

    /// Removes a message, and returns its lane.
    pub(super) fn take(&mut self, offset: u64) -> Option<u8> {
        let lane = self.messages.remove(offset)?;
        self.times.sweep(self.messages.len(), |offset| self.messages.contains(offset));
        Some(lane)
    }
}

impl<K: Copy + Eq + Hash> Queue<K> {
    /// Takes a ready message out of sight until this time, in milliseconds by the wall clock; `None`:
    /// until it is told again. A message that rests already gets the new time. False if it does
    /// neither, and nothing changes.
    ///
    /// [`Queue::end_delays`] may return a message at any time that it was given.
    pub fn delay(&mut self, offset: u64, until: Option<u64>) -> bool {
        if let Some(lane) = self.ready.remove(offset) {
            self.delayed.messages.up_to(lane);
            self.delayed.messages.insert(offset, lane);
        } else if !self.delayed.contains(offset) {
            return false;
        }
        if let Some(until) = until {
            self.delayed.times.put(offset, until);
        }
        true
    }

    /// Makes up to [`crate::MAX_DUE`] messages ready whose rest is over at this time, and returns them.
    pub fn end_delays(&mut self, now: u64) -> Vec<u64> {
        let mut ended = self.delayed.times.take(now);
        ended.retain(|offset| self.delayed.take(*offset).map(|lane| self.ready.insert(*offset, lane)).is_some());
        ended
    }

    /// When [`Queue::end_delays`] has something to do next. The message may have left the queue already.
    #[must_use]
    pub fn next_delay_end(&self) -> Option<u64> {
        self.delayed.times.next()
    }

    /// Whether this message rests.
    #[must_use]
    pub fn is_delayed(&self, offset: u64) -> bool {
        self.delayed.contains(offset)
    }

    /// Whether any message rests.
    #[must_use]
    pub fn has_delayed(&self) -> bool {
        self.delayed.len() > 0
    }

    /// The first ready messages with a due time after this one, by due time and offset: at most so
    /// many.
    #[must_use]
    pub fn due_after(&self, after: (u64, u64), limit: usize) -> Vec<(u64, u64)> {
        let is_listed = |place: &(u64, u64)| *place > after && self.ready.contains(place.1);
        self.timetable.iter_from(after.0).filter(is_listed).take(limit).collect()
    }
}
