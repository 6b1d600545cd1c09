//! Queries about a queue's message groups (§4.11). `intake` assigns the groups, and the queue enforces them.

use super::Leader;

impl Leader {
    /// Whether any committed message, in any state, is in a group whose hash matches. `None` while the groups of
    /// some messages are unknown. Without [`warren_queue::Rules::groups`], no message has a group.
    pub(crate) fn has_group(&self, matches: impl Fn(u64) -> bool) -> Option<bool> {
        let found = self.queue.as_ref()?.any_group(matches);
        (found || !self.intake.has_more()).then_some(found)
    }
}
