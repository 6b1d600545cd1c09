//! Delayed retry: a message that a client returns rests before it is delivered again
//! (`x-delayed-retry-…`). What returns without the client's word, such as the messages of a closed
//! channel, does not rest.
//!
//! A new leader learns of the pauses from `notes`.

use rustc_hash::FxHashSet;
use serde::{Deserialize, Serialize};
use warren_queue::{Queue, Rules};
use warren_queue_messages::ConsumerKey;
use warren_replication::types::Offset;

use super::{Leader, Log};
use crate::cluster_view::ClusterView;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Retries {
    /// Messages that clients have returned, until that is committed. Each is still held by its
    /// consumer.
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

    /// The return is committed, and the queue has the message again. `now` is the wall clock in
    /// milliseconds.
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

impl Leader {
    /// Makes messages ready whose rest is over. Those of a delay queue move on to their exchange.
    pub(super) fn wake(&mut self, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        let Some(queue) = &mut self.queue else { return };
        let Some(next) = queue.next_delay_end() else { return };
        let now = cluster.wall.max(log.queue_state().time());
        if next <= now {
            let ended = queue.end_delays(now);
            self.forward_due(ended, now, log);
        }
    }
}
