//! The positions of selectors in the deliverable messages.
//!
//! A *selection* is the sequence of deliverable messages that its selector has not rejected. It consists of a cursor
//! per lane, and of the messages that became deliverable behind a cursor. A message is therefore examined once per
//! selector each time that it becomes deliverable, and a selection's size does not depend on the length of the queue.
//!
//! A consumer that has declined messages has a *private* selection, which excludes them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_ranges::RangeSet;
use warren_selector::Selector;

use crate::lanes::{Lanes, Place};
use crate::requeued::Requeued;

/// How many selections are kept without consumers, for clients that attach a consumer per message.
const MAX_UNUSED: usize = 16;

/// Identifies a selector in one queue. Consumers with equal selectors share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SelectionId(u64);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Cursor {
    /// The selector has rejected the lane's messages below this offset, except for `behind`.
    next: u64,
    behind: RangeSet,
}

/// The messages that one consumer has declined and that are still in the queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Declined {
    /// The consumer's slot.
    slot: u32,
    pub(crate) offsets: BTreeSet<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Selection {
    /// Only a private selection can lack it.
    pub(crate) selector: Option<Selector>,
    /// Set if the selection is private.
    pub(crate) declined: Option<Declined>,
    cursors: Vec<Cursor>,
    /// The messages at the back of the queue that the selector has not rejected.
    requeued: Requeued,
}

impl Selection {
    fn new(selector: Option<Selector>, declined: Option<Declined>, lanes: &Lanes) -> Self {
        Self { selector, declined, cursors: Vec::new(), requeued: lanes.requeued().cloned().unwrap_or_default() }
    }

    /// The next message to examine, in order of delivery.
    pub(crate) fn head(&self, lanes: &Lanes, is_turn_of_oldest: bool) -> Option<u64> {
        let first = |nth: usize, lane: &RangeSet| match self.cursors.get(nth) {
            Some(cursor) => cursor.behind.first().or_else(|| lane.first_from(cursor.next)),
            None => lane.first(),
        };
        lanes.choose(first, Some(&self.requeued), is_turn_of_oldest).map(|(offset, _)| offset)
    }

    /// The selector rejects the head.
    pub(crate) fn skip(&mut self, offset: u64, (lane, back): Place) {
        let lane = usize::from(lane);
        if back.is_some() {
            self.requeued.remove(offset);
            return;
        }
        self.cursors.resize_with(self.cursors.len().max(lane + 1), Cursor::default);
        let cursor = &mut self.cursors[lane];
        cursor.behind.remove_one(offset);
        cursor.next = cursor.next.max(offset + 1);
    }

    fn update(&mut self, offset: u64, place: Option<Place>) {
        self.cursors.iter_mut().for_each(|cursor| _ = cursor.behind.remove_one(offset));
        self.requeued.remove(offset);
        match place {
            Some((lane, Some(next))) => self.requeued.push(offset, lane, next),
            Some((lane, None)) => {
                if let Some(cursor) = self.cursors.get_mut(usize::from(lane)).filter(|cursor| offset < cursor.next) {
                    cursor.behind.insert_one(offset);
                }
            }
            None => {}
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Selections {
    pub(crate) by_id: BTreeMap<SelectionId, Selection>,
    ids: FxHashMap<Selector, SelectionId>,
    /// The selections without consumers, least recently used first.
    unused: VecDeque<SelectionId>,
    created: u64,
}

impl Selections {
    /// The selection for a consumer with this selector.
    pub(crate) fn acquire(&mut self, selector: &Selector, lanes: &Lanes) -> SelectionId {
        let id = *self.ids.entry(selector.clone()).or_insert_with(|| {
            self.created += 1;
            SelectionId(self.created)
        });
        self.by_id.entry(id).or_insert_with(|| Selection::new(Some(selector.clone()), None, lanes));
        self.unused.retain(|unused| *unused != id);
        id
    }

    /// Excludes a message for the consumer in this slot, which has the selection `current`. Returns its private
    /// selection, which continues at the position of a shared one.
    pub(crate) fn decline(
        &mut self,
        slot: u32,
        current: Option<SelectionId>,
        offset: u64,
        lanes: &Lanes,
    ) -> SelectionId {
        let mut selection = current.and_then(|id| self.by_id.get_mut(&id));
        if let Some((id, declined)) = current.zip(selection.as_mut().and_then(|it| it.declined.as_mut())) {
            declined.offsets.insert(offset);
            return id;
        }
        let mut private = selection.map_or_else(|| Selection::new(None, None, lanes), |shared| shared.clone());
        private.declined = Some(Declined { slot, offsets: BTreeSet::from([offset]) });
        self.created += 1;
        self.by_id.insert(SelectionId(self.created), private);
        SelectionId(self.created)
    }

    /// A message has left the queue. Returns the slots and selectors of the consumers that have declined no other.
    pub(crate) fn forget_declined(&mut self, offset: u64) -> Vec<(u32, Option<Selector>)> {
        let emptied = self.by_id.values_mut().filter_map(|Selection { selector, declined, .. }| {
            let Declined { slot, offsets } = declined.as_mut()?;
            (offsets.remove(&offset) && offsets.is_empty()).then(|| (*slot, selector.clone()))
        });
        emptied.collect()
    }

    /// The selection has lost its last consumer.
    pub(crate) fn release(&mut self, id: SelectionId) {
        if self.by_id.get(&id).is_some_and(|selection| selection.declined.is_some()) {
            self.by_id.remove(&id);
            return;
        }
        self.unused.push_back(id);
        if self.unused.len() > MAX_UNUSED
            && let Some(oldest) = self.unused.pop_front().and_then(|id| self.by_id.remove(&id)?.selector)
        {
            self.ids.remove(&oldest);
        }
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.unused.len() == self.by_id.len()
    }

    /// A message has become deliverable, has moved, or is no longer deliverable.
    pub(crate) fn update(&mut self, offset: u64, lanes: &Lanes) {
        let place = lanes.place(offset);
        self.by_id.values_mut().for_each(|selection| selection.update(offset, place));
    }

    /// The deliverable messages have changed as a whole.
    pub(crate) fn restart(&mut self, lanes: &Lanes) {
        for selection in self.by_id.values_mut() {
            *selection = Selection::new(selection.selector.take(), selection.declined.take(), lanes);
        }
    }
}
