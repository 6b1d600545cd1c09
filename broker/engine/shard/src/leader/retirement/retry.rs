//! Delayed retry (`x-delayed-retry-…`): a message that a client returns is delayed before its next delivery. Messages
//! that the broker returns, such as those of a closed channel, are not. A new leader restores the delays from `notes`.
//!
//! A consumer can instead request the time of the next delivery, before it returns or releases a message.

use rustc_hash::{FxHashMap, FxHashSet};
use serde::{Deserialize, Serialize};
use warren_queue::{Queue, Rules};
use warren_queue_messages::ConsumerKey;
use warren_replication::notes::Note;
use warren_replication::step::Proposal;
use warren_replication::types::Offset;

use crate::leading::Log;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::leader) struct Retries {
    /// Messages that clients have returned, until that is committed. Each is still held by its consumer.
    returning: FxHashSet<u64>,
    /// The times that consumers have requested for the messages that they still hold, in milliseconds since 1970.
    requested: FxHashMap<u64, u64>,
}

impl Retries {
    /// The holder of a message has annotated it, and may have requested the time of its next delivery.
    pub(in crate::leader) fn request(&mut self, offset: Offset, time: Option<u64>) {
        self.requested.extend(time.map(|time| (offset.0, time)));
    }

    /// The holder has released a message, which is ready again.
    pub(in crate::leader) fn released(&mut self, offset: Offset, queue: &mut Queue<ConsumerKey>, log: &mut Log<'_>) {
        if let Some(time) = self.requested.remove(&offset.0)
            && queue.delay(offset.0, Some(time))
        {
            log.propose(Proposal::Note(Note::Paused(vec![(offset.0, time)])));
        }
    }

    /// The note with the times that were requested for these returned messages, if there are any.
    pub(super) fn requested(&self, offsets: &[(Offset, u32)]) -> Option<Note> {
        let times = offsets.iter().filter_map(|(offset, _)| Some((offset.0, *self.requested.get(&offset.0)?)));
        Some(times.collect::<Vec<_>>()).filter(|times| !times.is_empty()).map(Note::Paused)
    }

    /// Clients return these messages.
    pub(super) fn returning(&mut self, rules: &Rules, offsets: &[(Offset, u32)]) {
        if rules.retry.is_some() {
            self.returning.extend(offsets.iter().map(|(offset, _)| offset.0));
        }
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
    pub(super) fn returned(
        &mut self,
        queue: &mut Queue<ConsumerKey>,
        rules: &Rules,
        (offset, count): (Offset, u32),
        now: u64,
    ) {
        let is_by_client = !self.returning.is_empty() && self.returning.remove(&offset.0);
        let retry = rules.retry.filter(|_| is_by_client).map(|retry| now.saturating_add(retry.pause(count)));
        if let Some(time) = self.requested.remove(&offset.0).or(retry) {
            queue.delay(offset.0, Some(time));
        }
    }
}
