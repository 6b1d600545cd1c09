//! Keeps length limits from removing the messages of a restore or a standby site. The original queue may have held more
//! than its limits, because unacknowledged messages do not count, and a restore may add to a queue that is in use.
//!
//! While any copied message is live, each limit is raised to the size that the queue had when the last one arrived.

use serde::{Deserialize, Serialize};
use warren_queue::{Capability, Rules};
use warren_replication::notes::{Exemption, Note, Notes};
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_types::Offset;

use crate::leader::Log;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Limits {
    /// The newest exemption, committed or not.
    exemption: Option<Exemption>,
    /// The queue's greatest number of messages and bytes under it.
    size: (u64, u64),
    /// Whether `size` includes all copied messages.
    is_measured: bool,
}

impl Limits {
    /// The inherited log is committed.
    pub(crate) fn inherit(&mut self, state: &QueueState) {
        self.exemption = self.exemption.or(state.notes().and_then(Notes::exemption));
    }

    /// Exempts the messages below this offset from the present limits.
    pub(crate) fn exempt(&mut self, below: Offset, rules: &Rules, log: &mut Log<'_>) {
        let exemption = Exemption { below, max_length: rules.max_length, max_bytes: rules.max_bytes };
        if rules.max_length.or(rules.max_bytes).is_none() || self.exemption == Some(exemption) {
            return;
        }
        self.exemption = Some(exemption);
        self.is_measured = false;
        if rules.supports(Capability::SavedState) {
            log.propose(Proposal::Note(Note::Exemption(exemption)));
        }
    }

    /// Exempts all messages of a standby site's queue.
    pub(crate) fn exempt_all(&mut self, rules: &Rules, log: &mut Log<'_>) {
        let end = log.replica.next_offset();
        if !log.queue_state().live().is_empty() || end > log.queue_state().next_offset() {
            self.exempt(end, rules, log);
        }
    }

    /// The limits in force, on messages and on bytes. `size` measures the queue, which has the messages below `next`.
    pub(crate) fn current(
        &mut self,
        rules: &Rules,
        state: &QueueState,
        next: u64,
        size: impl FnOnce() -> (u64, u64),
    ) -> (Option<u64>, Option<u64>) {
        let limits = (rules.max_length, rules.max_bytes);
        let Some(Exemption { below: Offset(below), max_length, max_bytes }) = self.exemption else { return limits };
        if (max_length, max_bytes) != limits || state.live().first().unwrap_or(next) >= below {
            *self = Self::default();
            return limits;
        }
        if !self.is_measured || next == below {
            let (messages, bytes) = size();
            self.size = (self.size.0.max(messages), self.size.1.max(bytes));
            self.is_measured = next >= below;
        }
        (max_length.map(|max| max.max(self.size.0)), max_bytes.map(|max| max.max(self.size.1)))
    }
}
