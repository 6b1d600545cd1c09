//! The messages that clients of this node hold, and those that are being settled or returned. The
//! cost of a turn does not depend on their number.

use serde::{Deserialize, Serialize};
use warren_queue::Cause;
use warren_queue_messages::ConsumerKey;
use warren_replication::message::SettleReason;

use super::offset_map::OffsetMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum HeldState {
    Held,
    Settling(SettleReason),
    Returning(Cause),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct HeldMessage {
    pub(super) key: ConsumerKey,
    pub(super) count: u32,
    pub(super) state: HeldState,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct HeldMessages {
    by_offset: OffsetMap<HeldMessage>,
    /// The number of messages whose settle or return is not answered yet.
    leaving: usize,
}

impl HeldMessages {
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn len(&self) -> usize {
        self.by_offset.len()
    }

    /// Whether the settle or return of any message is not answered yet.
    pub(super) fn is_any_leaving(&self) -> bool {
        self.leaving > 0
    }

    pub(super) fn get(&self, offset: u64) -> Option<&HeldMessage> {
        self.by_offset.get(offset)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &HeldMessage)> {
        self.by_offset.iter()
    }

    /// A client gets a message. Returns its former holder, if one is known here.
    pub(super) fn hold(&mut self, offset: u64, key: ConsumerKey, count: u32) -> Option<HeldMessage> {
        let before = self.by_offset.insert(offset, HeldMessage { key, count, state: HeldState::Held });
        self.uncount(before)
    }

    /// The client settles or returns a message. `None` if it does not hold it.
    pub(super) fn start_leaving(&mut self, offset: u64, state: HeldState) -> Option<&HeldMessage> {
        let held = self.by_offset.get_mut(offset).filter(|held| held.state == HeldState::Held)?;
        held.state = state;
        self.leaving += 1;
        Some(held)
    }

    /// No client here has this message any more.
    pub(super) fn remove(&mut self, offset: u64) {
        let before = self.by_offset.remove(offset);
        self.uncount(before);
    }

    fn uncount(&mut self, before: Option<HeldMessage>) -> Option<HeldMessage> {
        self.leaving -= usize::from(before.is_some_and(|held| held.state != HeldState::Held));
        before
    }
}
