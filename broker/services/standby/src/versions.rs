//! The versions of the [`SavedState`]s that this node's copies have. A state can be large and is sent whole, so the active
//! site sends it only after its queue has changed, and a large one less often.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use warren_replication::saved_state::SavedState;
use warren_types::{Epoch, Position, QueueId};

/// The pause before a state is requested again, for each of its message states and keys.
const PAUSE_PER_ITEM: Duration = Duration::from_micros(50);

/// A standby's request for the state of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Known {
    /// The version that the copy has, or else the default, which no queue has.
    pub(crate) version: Position,
    /// Whether a newer one is wanted now. A site that has stepped down sends it in any case.
    pub(crate) is_due: bool,
}

#[derive(Debug)]
struct Received {
    /// The copy's epoch. Another leader may lack the update.
    epoch: Epoch,
    version: Position,
    due: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Versions(BTreeMap<QueueId, Received>);

impl Versions {
    pub(crate) fn known(&self, copy: QueueId, epoch: Epoch, now: Instant) -> Known {
        match self.0.get(&copy).filter(|received| received.epoch == epoch) {
            Some(received) => Known { version: received.version, is_due: received.due <= now },
            None => Known { version: Position::default(), is_due: true },
        }
    }

    /// The copy's leader of this epoch is given this state.
    pub(crate) fn received(&mut self, copy: QueueId, epoch: Epoch, state: &SavedState, now: Instant) {
        let due = now + PAUSE_PER_ITEM * u32::try_from(state.len()).unwrap_or(u32::MAX);
        self.0.insert(copy, Received { epoch, version: state.version, due });
    }

    /// Forgets all copies but these, which are ascending.
    pub(crate) fn retain(&mut self, copies: &[QueueId]) {
        self.0.retain(|copy, _| copies.binary_search(copy).is_ok());
    }
}

#[cfg(test)]
mod tests {
    use warren_types::Index;

    use super::*;

    #[test]
    fn a_large_state_is_due_later_and_a_new_leader_asks_again() {
        let mut versions = Versions::default();
        let now = Instant::now();
        let copy = QueueId(1);
        let version = Position { epoch: Epoch(4), index: Index(9) };
        let messages = (0..20_000).map(|offset| (offset, Default::default())).collect();
        versions.received(copy, Epoch(1), &SavedState { version, messages, ..SavedState::default() }, now);
        assert_eq!(versions.known(copy, Epoch(1), now), Known { version, is_due: false });
        assert_eq!(versions.known(copy, Epoch(1), now + Duration::from_secs(1)), Known { version, is_due: true });
        assert_eq!(versions.known(copy, Epoch(2), now), Known { version: Position::default(), is_due: true });
    }
}
