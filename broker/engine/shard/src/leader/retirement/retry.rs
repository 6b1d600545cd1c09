//! Delayed retry (`x-delayed-retry-…`): a message that a client returns is delayed before its next delivery. Messages
//! that the broker returns, such as those of a closed channel, are not. A new leader restores the delays from `notes`.

use rustc_hash::FxHashSet;
use serde::{Deserialize, Serialize};
use warren_queue::{Queue, Rules};
use warren_queue_messages::ConsumerKey;
use warren_replication::types::Offset;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Retries {
    /// Messages that clients have returned, until that is committed. Each is still held by its consumer.
    returning: FxHashSet<u64>,
}

impl Retries {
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
    }

    /// The return is committed, and the queue has the message again. `now` is the wall clock in milliseconds.
    pub(super) fn returned(
        &mut self,
        queue: &mut Queue<ConsumerKey>,
        rules: &Rules,
        (offset, count): (Offset, u32),
        now: u64,
    ) {
        if self.returning.is_empty() || !self.returning.remove(&offset.0) {
            return;
        }
        if let Some(retry) = rules.retry {
            queue.delay(offset.0, Some(now.saturating_add(retry.pause(count))));
        }
    }
}
