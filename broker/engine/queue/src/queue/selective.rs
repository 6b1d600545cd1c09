//! Consumers with selectors or declined messages. The caller examines the head of a selection, and then delivers or
//! skips that message. Selective consumers get nothing before the queue is open.

use std::cmp::Reverse;
use std::hash::Hash;

use warren_selector::Selector;

use super::{Delivered, Hold, Queue, Stage};
use crate::consumers::{ExclusiveUse, Options};
use crate::selections::SelectionId;

/// The consumer with room that is next among those with the same selector, or among those without one. The lowest
/// contender is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Contender {
    /// The consumer's priority.
    pub priority: Reverse<i32>,
    ticket: u64,
    /// `None` stands for the consumers without a selector.
    pub selection: Option<SelectionId>,
}

impl<K: Copy + Eq + Hash> Queue<K> {
    /// Like [`Queue::attach`], for a consumer that may have a selector.
    ///
    /// # Errors
    /// See [`Queue::attach`].
    pub fn attach_with(&mut self, key: K, options: Options, selector: Option<&Selector>) -> Result<(), ExclusiveUse> {
        let before = self.consumers.selection(&key);
        let selection = selector.map(|selector| self.ready.acquire_selection(selector));
        let result = self.consumers.attach(key, options, selection);
        self.release_if_unused(selection);
        self.release_if_unused(before.filter(|_| before != selection));
        if self.open && result.is_ok() {
            self.consumers.elect_active();
        }
        result
    }

    pub(super) fn release_if_unused(&mut self, selection: Option<SelectionId>) {
        if let Some(id) = selection.filter(|id| !self.consumers.uses(*id)) {
            self.ready.release_selection(id);
        }
    }

    /// Keeps a message of the queue from a consumer, until the message is settled or the consumer is attached again.
    /// It is ignored if the consumer is not attached, or is a link of another site.
    pub fn decline(&mut self, key: &K, offset: u64) {
        let Some(slot) = self.consumers.slot_of_consumer(key) else { return };
        let current = self.consumers.selection(key);
        let private = Some(self.ready.decline(slot, current, offset));
        if private != current {
            self.change_selection(slot, private);
        }
    }

    /// Whether the consumer of this selection has [declined](Self::decline) the message.
    #[must_use]
    pub fn is_declined(&self, id: SelectionId, offset: u64) -> bool {
        self.ready.is_declined(id, offset)
    }

    /// A message has left the queue. Consumers that have declined no other message no longer need their own selection.
    #[inline]
    pub(super) fn forget_declined(&mut self, offset: u64) {
        let Some(emptied) = self.ready.forget_declined(offset) else { return };
        for (slot, selector) in emptied {
            let shared = selector.map(|selector| self.ready.acquire_selection(&selector));
            self.change_selection(slot, shared);
        }
    }

    fn change_selection(&mut self, slot: u32, selection: Option<SelectionId>) {
        let before = self.consumers.change_selection(slot, selection);
        self.release_if_unused(before);
    }

    /// Whether any consumer has a selector or has declined a message.
    #[must_use]
    pub fn is_selective(&self) -> bool {
        self.selections().next().is_some()
    }

    /// The selections that have consumers.
    pub fn selections(&self) -> impl Iterator<Item = SelectionId> {
        self.consumers.selections()
    }

    /// The selection of a consumer that has a selector or has declined a message.
    #[must_use]
    pub fn selection_of(&self, key: &K) -> Option<SelectionId> {
        self.consumers.selection(key)
    }

    /// The next deliverable message that the selection has not skipped, and its selector.
    #[must_use]
    pub fn selection_head(&self, id: SelectionId) -> Option<(u64, Option<&Selector>)> {
        self.ready.selection_head(id)
    }

    /// Whether a deliverable message may match a consumer's selector; `None` if it has no selector.
    #[must_use]
    pub fn has_candidate_for(&self, key: &K) -> Option<bool> {
        self.consumers.selection(key).map(|id| self.selection_head(id).is_some())
    }

    /// Whether messages could be delivered, but every consumer that is served has skipped or declined them.
    #[must_use]
    pub fn has_unselected(&self) -> bool {
        if !self.is_selective() || self.head().is_none() {
            return false;
        }
        let served = self.sole_consumer().map_or_else(|| self.consumers(), |sole| vec![sole]);
        served.iter().all(|key| self.has_candidate_for(key) == Some(false))
    }

    /// The contender of a selection, or of the consumers without a selector.
    #[must_use]
    pub fn contender(&self, selection: Option<SelectionId>) -> Option<Contender> {
        let (priority, ticket) = self.consumers.rank(self.consumers.front_in(selection)?)?;
        Some(Contender { priority: Reverse(priority), ticket, selection })
    }

    /// Whether a consumer with this selection has room, and a message is left that it may get.
    #[must_use]
    pub fn is_pending(&self, selection: Option<SelectionId>) -> bool {
        self.contender(selection).is_some()
            && selection.map_or(self.head().is_some(), |id| self.selection_head(id).is_some())
    }

    /// Whether a selective consumer [is pending](Self::is_pending).
    #[must_use]
    pub fn is_selecting(&self) -> bool {
        self.selections().any(|id| self.is_pending(Some(id)))
    }

    /// The head of the selection, which has this offset, is declined or does not match.
    pub fn skip(&mut self, id: SelectionId, offset: u64) {
        self.ready.skip(id, offset);
    }

    /// Like [`Queue::deliver`], for the head of a selection and its contender.
    pub fn deliver_selected(&mut self, id: SelectionId, weight: u32, count: u32) -> Option<Delivered<K>> {
        let (offset, _) = self.selection_head(id).filter(|(offset, _)| self.open && *offset < self.watermark)?;
        let slot = self.consumers.front_in(Some(id))?;
        let key = self.consumers.key(slot)?;
        let lane = self.ready.remove(offset)?;
        self.holds.insert(offset, Hold { slot, weight, count, stage: Stage::Held, lane, overdue: false });
        self.consumers.served(slot, weight);
        let no_ack = self.consumers.is_no_ack(slot);
        Some(Delivered { key, offset, redelivered: self.redelivered(offset, count), no_ack })
    }
}
