//! Messages that nobody gets before a certain time: those that a client has returned while the
//! queue delays retries, those with a delivery time, and in a delay queue those whose time was changed. After that time each is
//! ready again, in its place.

use std::hash::Hash;

use serde::{Deserialize, Serialize};

use super::Queue;
use crate::lanes::Lanes;
use crate::timetable::Timetable;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Resting {
    /// With the lanes to which they return.
    messages: Lanes,
    times: Timetable,
    /// The queue is a delay queue: the times here stand for the messages' own due times.
    pub(super) in_room: bool,
}

impl Resting {
    pub(super) fn len(&self) -> u64 {
        self.messages.len()
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        !self.messages.is_empty() && self.messages.contains(offset)
    }

    /// The message has come due by its own time. True if it leaves the queue by that.
    pub(super) fn is_due(&mut self, offset: u64) -> bool {
        !self.in_room && self.remove(offset)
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
    /// [`Queue::wake`] may return a message at any time that it was given.
    pub fn rest(&mut self, offset: u64, until: Option<u64>) -> bool {
        if let Some(lane) = self.ready.remove(offset) {
            self.resting.messages.up_to(lane);
            self.resting.messages.insert(offset, lane);
        } else if !self.resting.contains(offset) {
            return false;
        }
        if let Some(until) = until {
            self.resting.times.put(offset, until);
        }
        true
    }

    /// Makes up to [`crate::MAX_DUE`] messages ready whose rest is over at this time, and returns them.
    pub fn wake(&mut self, now: u64) -> Vec<u64> {
        let mut awake = self.resting.times.take(now);
        awake.retain(|offset| self.resting.take(*offset).map(|lane| self.ready.insert(*offset, lane)).is_some());
        awake
    }

    /// When [`Queue::wake`] has something to do next. The message may have left the queue already.
    #[must_use]
    pub fn next_wake(&self) -> Option<u64> {
        self.resting.times.next()
    }

    /// Whether this message rests.
    #[must_use]
    pub fn is_resting(&self, offset: u64) -> bool {
        self.resting.contains(offset)
    }

    /// Whether any message rests.
    #[must_use]
    pub fn has_resting(&self) -> bool {
        self.resting.len() > 0
    }

    /// The first ready messages with a due time after this one, by due time and offset: at most so
    /// many.
    #[must_use]
    pub fn due_after(&self, after: (u64, u64), most: usize) -> Vec<(u64, u64)> {
        let is_listed = |place: &(u64, u64)| *place > after && self.ready.contains(place.1);
        self.timetable.iter_from(after.0).filter(is_listed).take(most).collect()
    }
}
