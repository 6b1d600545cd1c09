//! The ready messages, and which of them may be delivered next. Without message groups that is the head of
//! the lanes. With groups, a ready message is *blocked* until it is the first of its group, and deliveries come
//! from a second set of lanes that holds only the unblocked messages.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use warren_message::GroupKey;
use warren_selector::Selector;

use crate::groups::{Groups, Membership};
use crate::lanes::Lanes;
use crate::rules::Rules;
use crate::selections::{SelectionId, Selections};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ready {
    all: Lanes,
    grouping: Option<Box<Grouping>>,
    selections: Option<Box<Selections>>,
    /// If set, the messages below this offset are skipped.
    pub(crate) floor: Option<u64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Grouping {
    key: GroupKey,
    /// See [`crate::GroupRules::is_held`].
    is_held: bool,
    groups: Groups,
    /// The groups of the messages below this offset are known. The others are blocked.
    known: u64,
    unblocked: Lanes,
}

impl Grouping {
    fn is_blocked(&self, offset: u64) -> bool {
        offset >= self.known || self.groups.is_first(offset).is_some_and(|is_first| !is_first || self.is_held)
    }

    /// Lets a message be delivered, if it is ready.
    fn unblock(&mut self, offset: u64, all: &Lanes) {
        let Some((lane, back)) = all.place(offset) else { return };
        self.unblocked.insert(offset, lane);
        if let Some(next) = back {
            self.unblocked.move_to_back(offset, next);
        }
    }
}

impl Ready {
    /// No ready messages, in a queue whose next message has this offset.
    pub(crate) fn new(end: u64) -> Self {
        Self { all: Lanes::new(end), grouping: None, selections: None, floor: None }
    }

    /// All ready messages, blocked or not.
    pub(crate) fn all(&self) -> &Lanes {
        &self.all
    }

    /// The messages that may be delivered.
    pub(crate) fn unblocked(&self) -> &Lanes {
        self.grouping.as_ref().map_or(&self.all, |grouping| &grouping.unblocked)
    }

    pub(crate) fn groups(&self) -> Option<&Groups> {
        self.grouping.as_ref().map(|grouping| &grouping.groups)
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.all.contains(offset)
    }

    /// Applies changed rules. A new group key blocks all messages until their groups are assigned again.
    pub(crate) fn adopt(&mut self, rules: &Rules) {
        self.adopt_lanes(rules);
        self.update_selections(Selections::restart);
    }

    fn adopt_lanes(&mut self, rules: &Rules) {
        self.all.adopt(rules);
        if self.grouping.as_ref().map(|grouping| &grouping.key) != rules.group_key() {
            self.grouping = rules.group_key().cloned().map(|key| Box::new(Grouping { key, ..Grouping::default() }));
        }
        let (Some(grouping), Some(groups)) = (&mut self.grouping, &rules.groups) else { return };
        grouping.unblocked.adopt_priorities(rules);
        if std::mem::replace(&mut grouping.is_held, groups.is_held) != groups.is_held {
            let mut firsts: Vec<u64> = grouping.groups.firsts().collect();
            firsts.sort_unstable();
            for offset in firsts {
                match groups.is_held {
                    true => _ = grouping.unblocked.remove(offset),
                    false => grouping.unblock(offset, &self.all),
                }
            }
        }
    }

    /// See [`Lanes::flatten`].
    pub(crate) fn flatten(&mut self) {
        self.all.flatten();
        if let Some(grouping) = &mut self.grouping {
            grouping.unblocked.flatten();
        }
        self.update_selections(Selections::restart);
    }

    /// See [`crate::Queue::assign_group`].
    pub(crate) fn assign_group(&mut self, offset: u64, group: Option<Membership<'_>>) {
        let Some(grouping) = self.grouping.as_mut().filter(|grouping| offset >= grouping.known) else { return };
        grouping.known = offset + 1;
        if group.is_none_or(|group| grouping.groups.push(offset, group) && !grouping.is_held) {
            grouping.unblock(offset, &self.all);
            self.changed(offset);
        }
    }

    #[inline]
    fn update_selections(&mut self, update: impl FnOnce(&mut Selections, &Lanes)) {
        if let Some(selections) = &mut self.selections {
            update(selections, self.grouping.as_ref().map_or(&self.all, |grouping| &grouping.unblocked));
        }
    }

    /// A message may have entered or left the deliverable ones, or moved among them.
    #[inline]
    fn changed(&mut self, offset: u64) {
        self.update_selections(|selections, lanes| selections.update(offset, lanes));
    }

    pub(crate) fn acquire_selection(&mut self, selector: &Selector) -> SelectionId {
        let lanes = self.grouping.as_ref().map_or(&self.all, |grouping| &grouping.unblocked);
        self.selections.get_or_insert_default().acquire(selector, lanes)
    }

    pub(crate) fn release_selection(&mut self, id: SelectionId) {
        self.update_selections(|selections, _| selections.release(id));
    }

    pub(crate) fn selection_head(&self, id: SelectionId) -> Option<(u64, Option<&Selector>)> {
        let selection = self.selections.as_ref()?.by_id.get(&id)?;
        Some((selection.head(self.unblocked(), self.all.is_turn_of_oldest())?, selection.selector.as_ref()))
    }

    /// See [`Selections::decline`].
    pub(crate) fn decline(&mut self, slot: u32, current: Option<SelectionId>, offset: u64) -> SelectionId {
        let lanes = self.grouping.as_ref().map_or(&self.all, |grouping| &grouping.unblocked);
        self.selections.get_or_insert_default().decline(slot, current, offset, lanes)
    }

    pub(crate) fn is_declined(&self, id: SelectionId, offset: u64) -> bool {
        let declined = self.selections.as_ref().and_then(|selections| selections.by_id.get(&id)?.declined.as_ref());
        declined.is_some_and(|declined| declined.offsets.contains(&offset))
    }

    /// See [`Selections::forget_declined`].
    #[inline]
    pub(crate) fn forget_declined(&mut self, offset: u64) -> Option<Vec<(u32, Option<Selector>)>> {
        Some(self.selections.as_mut()?.forget_declined(offset))
    }

    pub(crate) fn skip(&mut self, id: SelectionId, offset: u64) {
        self.update_selections(|selections, lanes| {
            if let Some((selection, place)) = selections.by_id.get_mut(&id).zip(lanes.place(offset)) {
                selection.skip(offset, place);
            }
        });
    }

    /// The next message to deliver.
    #[inline]
    pub(crate) fn head(&self) -> Option<u64> {
        match self.floor {
            _ if self.all.is_empty() => None,
            None => self.unblocked().head(self.all.is_turn_of_oldest()),
            Some(floor) => self.unblocked().head_from(floor),
        }
    }

    /// Up to `limit` unblocked messages, in order of delivery.
    pub(crate) fn upcoming(&self, limit: usize) -> Vec<u64> {
        self.unblocked().upcoming(self.floor.unwrap_or(0), self.all.taken()).take(limit).collect()
    }

    /// Removes the next message to deliver, and returns it with its lane.
    #[inline]
    pub(crate) fn pop(&mut self) -> Option<(u64, u8)> {
        if self.floor.is_some() || self.selections.is_some() {
            let offset = self.head()?;
            return self.remove(offset).map(|lane| (offset, lane));
        }
        let is_turn_of_oldest = self.all.is_turn_of_oldest();
        let Some(grouping) = &mut self.grouping else { return self.all.pop(is_turn_of_oldest) };
        grouping.unblocked.pop(is_turn_of_oldest).inspect(|(offset, _)| _ = self.all.remove(*offset))
    }

    /// Removes the message at the head of the queue, even if it is blocked.
    pub(crate) fn drop_head(&mut self) -> Option<u64> {
        self.all.head(self.all.is_turn_of_oldest()).inspect(|offset| _ = self.remove(*offset))
    }

    pub(crate) fn insert(&mut self, offset: u64, lane: u8) {
        self.all.insert(offset, lane);
        if let Some(grouping) = self.grouping.as_mut().filter(|grouping| !grouping.is_blocked(offset)) {
            grouping.unblock(offset, &self.all);
        }
        self.changed(offset);
    }

    /// Adds new messages without priority, whose body sizes are not counted.
    pub(crate) fn insert_range(&mut self, range: Range<u64>) {
        self.all.insert_range(range);
    }

    /// Removes one message. Returns its lane if it was ready.
    pub(crate) fn remove(&mut self, offset: u64) -> Option<u8> {
        let lane = self.all.remove(offset)?;
        if let Some(grouping) = &mut self.grouping {
            grouping.unblocked.remove(offset);
        }
        self.changed(offset);
        Some(lane)
    }

    /// Removes all messages. Returns their ranges, ascending.
    pub(crate) fn take_all(&mut self) -> Vec<Range<u64>> {
        if let Some(grouping) = &mut self.grouping {
            grouping.unblocked.take_all();
        }
        let ranges = self.all.take_all();
        self.update_selections(Selections::restart);
        ranges
    }

    /// See [`Lanes::move_to_back`]. The later messages of its group stay blocked.
    pub(crate) fn move_to_back(&mut self, offset: u64, next: u64) {
        self.all.move_to_back(offset, next);
        if let Some(grouping) = &mut self.grouping {
            grouping.unblocked.move_to_back(offset, next);
        }
        self.changed(offset);
    }

    /// See [`Lanes::set_requeued_lane`].
    pub(crate) fn set_requeued_lane(&mut self, offset: u64, lane: u8) {
        self.all.set_requeued_lane(offset, lane);
        if let Some(grouping) = &mut self.grouping {
            grouping.unblocked.set_requeued_lane(offset, lane);
        }
    }

    /// See [`Lanes::weigh`].
    pub(crate) fn weigh(&mut self, offset: u64, body: u32) {
        self.all.weigh(offset, body);
    }

    /// The message has left the queue, which unblocks the next one of its group.
    #[inline]
    pub(crate) fn forget(&mut self, offset: u64) {
        self.all.forget(offset);
        if let Some(grouping) = &mut self.grouping
            && let Some(successor) = grouping.groups.remove(offset)
            && !grouping.is_held
        {
            grouping.unblock(successor, &self.all);
            self.changed(successor);
        }
    }

    pub(crate) fn shrink(&mut self) {
        self.selections.take_if(|selections| selections.is_unused() && self.all.is_empty());
        if let Some(grouping) = &mut self.grouping {
            grouping.groups.shrink();
        }
    }

    /// Whether the unblocked messages are exactly those that the groups allow. Visits every ready message.
    pub(crate) fn is_consistent(&self) -> bool {
        let Some(grouping) = &self.grouping else { return true };
        let all = std::iter::successors(self.all.first(), |offset| self.all.first_from(offset + 1));
        let expected: Vec<u64> = all.filter(|offset| !grouping.is_blocked(*offset)).collect();
        expected.len() as u64 == grouping.unblocked.len()
            && expected.iter().all(|offset| grouping.unblocked.contains(*offset))
    }
}
