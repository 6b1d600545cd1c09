//! Messages that are invisible until a certain time: those in a retry delay, those with a delivery time, and the
//! rescheduled ones of a delay queue. Each then becomes ready at its original position.

use std::hash::Hash;

use serde::{Deserialize, Serialize};

use super::Queue;
use crate::lanes::Lanes;
use crate::timetable::Timetable;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Delayed {
    /// With the lanes to which they return.
    pub(super) messages: Lanes,
    times: Timetable,
    /// In a delay queue, the times here replace the messages' own due times.
    pub(super) is_delay_queue: bool,
}

impl Delayed {
    pub(super) fn len(&self) -> u64 {
        self.messages.len()
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        !self.messages.is_empty() && self.messages.contains(offset)
    }

    /// The message's own due time has passed. Returns whether that removes it.
    pub(super) fn expire(&mut self, offset: u64) -> bool {
        !self.is_delay_queue && self.remove(offset)
    }

    /// Removes a message. Returns whether it was delayed.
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
    /// Hides a ready message until this time, in milliseconds since 1970, or until the next call if it is `None`. A
    /// delayed message gets the new time. Returns false, and changes nothing, if the message is neither ready nor
    /// delayed.
    ///
    /// [`Queue::end_delays`] may return a message at any of the times that were set for it.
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

    /// Makes up to [`crate::MAX_DUE`] messages ready whose delay has ended, and returns them.
    pub fn end_delays(&mut self, now: u64) -> Vec<u64> {
        let mut ended = self.delayed.times.take(now);
        ended.retain(|offset| self.delayed.take(*offset).map(|lane| self.ready.insert(*offset, lane)).is_some());
        ended
    }

    /// When the next delay ends. Its message may have left the queue already.
    #[must_use]
    pub fn next_delay_end(&self) -> Option<u64> {
        self.delayed.times.next()
    }

    /// Whether this message is delayed.
    #[must_use]
    pub fn is_delayed(&self, offset: u64) -> bool {
        self.delayed.contains(offset)
    }

    /// Whether any message is delayed.
    #[must_use]
    pub fn has_delayed(&self) -> bool {
        self.delayed.len() > 0
    }

    /// The number of delayed messages.
    #[must_use]
    pub fn delayed_count(&self) -> u64 {
        self.delayed.len()
    }

    /// Retires all delayed messages. Returns their ranges, ascending.
    pub fn purge_delayed(&mut self) -> Vec<std::ops::Range<u64>> {
        let ranges = self.delayed.messages.take_all();
        self.delayed.times.clear();
        for range in &ranges {
            self.leaving.insert(range.clone());
        }
        ranges
    }

    /// Up to `limit` due times and offsets of ready messages that follow `after`, ascending.
    #[must_use]
    pub fn due_after(&self, after: (u64, u64), limit: usize) -> Vec<(u64, u64)> {
        let is_listed = |place: &(u64, u64)| *place > after && self.ready.contains(place.1);
        self.timetable.iter_from(after.0).filter(is_listed).take(limit).collect()
    }
}
