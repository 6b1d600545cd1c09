//! The leader's part of message groups (§4.11). `intake` assigns the groups, and the queue enforces them.

use warren_replication::step::Proposal;

use super::{Leader, Log};

impl Leader {
    /// Whether any committed message, in any state, is in a group whose hash matches. `None` while the groups of
    /// some messages are unknown. Without [`warren_queue::Rules::groups`], no message has a group.
    pub(crate) fn has_group(&self, matches: impl Fn(u64) -> bool) -> Option<bool> {
        let found = self.queue.as_ref()?.any_group(matches);
        (found || !self.intake.has_more()).then_some(found)
    }

    /// Commits the settles that were just proposed without delay if a group may wait for them, and returns whether
    /// that is so. An entry with only acknowledgements would otherwise wait for more records (§4.1).
    pub(super) fn expedite_settles(&self, log: &mut Log<'_>) -> bool {
        let has_groups = self.queue.as_ref().is_some_and(|queue| queue.group_count() > 0);
        if has_groups {
            log.propose(Proposal::Flush);
        }
        has_groups
    }
}
