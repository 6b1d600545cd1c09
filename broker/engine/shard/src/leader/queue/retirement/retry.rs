//! Delayed retry (`x-delayed-retry-…`): the queue's rules delay some returned messages before their next delivery. A new
//! leader restores the delays from notes.
//!
//! A consumer can instead request the time of the next delivery, before it returns or releases a message.

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_queue::{Cause, Queue};
use warren_queue_messages::ConsumerKey;
use warren_replication::notes::Note;
use warren_replication::step::Proposal;
use warren_types::Offset;

use crate::leader::Log;
use crate::leader::queue::Shared;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::leader::queue) struct Retries {
    /// The delays of returned messages in milliseconds, until the return is committed.
    returning: FxHashMap<u64, u64>,
    /// The times that consumers have requested for the messages that they still hold, in milliseconds since 1970.
    requested: FxHashMap<u64, u64>,
}

impl Retries {
    /// The holder of a message has annotated it, and may have requested the time of its next delivery.
    pub(in crate::leader::queue) fn request(&mut self, offset: Offset, time: Option<u64>) {
        self.requested.extend(time.map(|time| (offset.0, time)));
    }

    /// A client is about to release a message. RabbitMQ 4.3 delays that like `basic.nack`.
    pub(in crate::leader::queue) fn releasing(&mut self, offset: Offset, shared: &mut Shared, log: &Log<'_>) {
        let state = log.queue_state();
        let failures = state.count(offset).saturating_sub(shared.annotations.excused(offset, state));
        if let Some(delay) = shared.rules.retry_delay(Cause::Requeued, failures).filter(|_| shared.rules.follows_4_3())
        {
            self.requested.entry(offset.0).or_insert(log.clock.wall.saturating_add(delay));
        }
    }

    /// The holder has released a message, which is ready again.
    pub(in crate::leader::queue) fn released(
        &mut self,
        offset: Offset,
        Shared { queue, rules, .. }: &mut Shared,
        log: &mut Log<'_>,
    ) {
        if let Some(time) = self.requested.remove(&offset.0)
            && queue.delay(offset.0, Some(time))
        {
            log.propose(Proposal::Note(Note::Paused(vec![(offset.0, time)])));
        } else if rules.returns_first {
            queue.move_to_front(offset.0);
            log.propose(Proposal::Note(Note::MovedBack(vec![offset.0])));
        }
    }

    /// The note with the times that were requested for these returned messages, if there are any.
    pub(super) fn requested(&self, offsets: &[(Offset, u32)]) -> Option<Note> {
        let times = offsets.iter().filter_map(|(offset, _)| Some((offset.0, *self.requested.get(&offset.0)?)));
        Some(times.collect::<Vec<_>>()).filter(|times| !times.is_empty()).map(Note::Paused)
    }

    /// The return of a message with this delay, in milliseconds, is proposed.
    pub(super) fn returning(&mut self, offset: Offset, delay: u64) {
        self.returning.insert(offset.0, delay);
    }

    /// The message is gone, whether it was returned or not.
    pub(super) fn settled(&mut self, offset: u64) {
        if !self.returning.is_empty() {
            self.returning.remove(&offset);
        }
        if !self.requested.is_empty() {
            self.requested.remove(&offset);
        }
    }

    /// The return is committed, and the queue has the message again. `now` is the wall clock in milliseconds.
    pub(super) fn returned(&mut self, queue: &mut Queue<ConsumerKey>, offset: Offset, now: u64) {
        let retry = self.returning.remove(&offset.0).map(|delay| now.saturating_add(delay));
        if let Some(time) = self.requested.remove(&offset.0).or(retry) {
            queue.delay(offset.0, Some(time));
        }
    }
}
