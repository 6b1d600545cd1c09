//! Frees expired deduplication keys. Only records with keys remove them, so a queue whose publishers have stopped or
//! are blocked by the memory alarm would otherwise keep them. Also ends the keys that a wrong clock has stamped (§6.12).

use serde::{Deserialize, Serialize};
use warren_queue::Rules;
use warren_replication::keys::is_postdated;
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_types::Index;

use crate::dedup_keys;
use crate::leader::Log;

/// Up to this many keys do not justify an entry.
const MIN_CLEANUP: usize = 1_024;
/// How long a key may outlive its expiry, in milliseconds. Publishes usually remove it earlier.
const GRACE: u64 = 1_000;
/// The most keys that one record ends early.
const MAX_ENDED: usize = 8_192;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct KeyExpiry {
    /// When to propose the next record, in milliseconds since 1970.
    pub(super) due: Option<u64>,
    /// The entry of the last one.
    proposed: Index,
}

impl KeyExpiry {
    /// Proposes a record without keys if that is due. `wall` is the wall clock.
    pub(super) fn run(&mut self, rules: &Rules, wall: u64, log: &mut Log<'_>) {
        self.end_postdated(rules, log);
        self.due = self.due_in(log.queue_state());
        if self.due.take_if(|due| *due <= wall).is_some() {
            self.proposed = log.propose(Proposal::Keys { keys: Vec::new(), max_keys: dedup_keys::max_keys(rules) });
        }
    }

    /// Admission ignores these keys now, but they would reject messages when the wall clock reaches their window.
    fn end_postdated(&mut self, rules: &Rules, log: &mut Log<'_>) {
        let state = log.queue_state();
        let now = log.time();
        if state.time() <= now || state.applied().index < self.proposed {
            return;
        }
        let window = dedup_keys::max_window(rules);
        let postdated =
            state.keys().latest_first().take_while(|(_, until)| is_postdated(*until, window, now, state.time()));
        let keys: Vec<_> = postdated.take(MAX_ENDED).map(|(key, _)| (key, 0)).collect();
        if !keys.is_empty() {
            self.proposed = log.propose(Proposal::Keys { keys, max_keys: dedup_keys::max_keys(rules) });
        }
    }

    fn due_in(&self, state: &QueueState) -> Option<u64> {
        let is_worthwhile = state.keys().len() > MIN_CLEANUP && state.applied().index >= self.proposed;
        state.keys().first_expiry().filter(|_| is_worthwhile).map(|expiry| expiry.saturating_add(GRACE))
    }
}
