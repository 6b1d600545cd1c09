//! The order and the exclusivity of message groups (§4.11).

use warren_history::violation;
use warren_types::Epoch;

use super::QueueFacts;
use crate::violation::{Kind, Violation};

impl QueueFacts {
    /// Order: a leader sends a message only if all earlier ones of its group are settled in its history.
    pub(super) fn overtaking(&mut self, epoch: Epoch, offset: u64) -> Option<Violation> {
        let history = self.history(epoch);
        let group = history.messages.get(&offset)?.group?;
        let live = std::iter::successors(history.live_from(0), |live| history.live_from(live + 1));
        let mut earlier = live.take_while(|live| *live < offset);
        let overtaken =
            earlier.find(|live| history.messages.get(live).is_some_and(|known| known.group == Some(group)))?;
        Some(violation!(GroupOrder, "{offset} of group {group} was sent while {overtaken} is in the queue"))
    }

    /// Exclusivity: no client holds another message of the group that a client has just received. A lost
    /// acknowledgement (§6.3) excuses it, as does a message that was settled while it was under way.
    pub(super) fn overlap(&self, offset: u64) -> Option<Violation> {
        let [history] = &self.histories[..] else { return None };
        let group_of =
            |offset: &u64| history.messages.get(offset)?.group.filter(|_| !history.settled.contains_key(offset));
        let group = group_of(&offset)?;
        let other = self.held.keys().filter(|held| **held != offset && group_of(held) == Some(group)).min()?;
        Some(violation!(
            GroupOrder,
            "{offset} of group {group} was delivered while {:?} holds {other}",
            self.held[other]
        ))
    }
}
