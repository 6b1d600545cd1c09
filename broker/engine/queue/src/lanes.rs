//! The ready messages, with a lane for each priority. Lanes of higher priority come first; within a
//! lane, the oldest message comes first. A plain queue has one lane. A quorum queue has two, and gives
//! every third delivery to the older of their first messages.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use warren_ranges::{PackedSet, RangeSet};

use crate::requeued::{FRONT, Requeued};
use crate::rules::{Priorities, Rules};

/// A message's lane and, if it was moved to the back, the offset behind which it was placed.
pub(crate) type Place = (u8, Option<u64>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Lanes {
    /// One lane for each priority; at least one.
    lanes: Vec<RangeSet>,
    /// Messages that were moved to the back of the lowest lane. They are not in `lanes`.
    requeued: Option<Box<Requeued>>,
    len: u64,
    /// The offset after the newest message that was ever ready.
    end: u64,
    /// See [`Priorities::NormalAndHigh`].
    is_fair: bool,
    bodies: Option<Bodies>,
}

/// The sizes of bodies, if a limit counts them.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Bodies {
    /// The offset and the body size of every message in the queue, ready or not.
    sizes: PackedSet<(u64, u32)>,
    /// The total for ready messages.
    ready: u64,
    /// The total of `sizes`.
    all: u64,
}

impl Bodies {
    fn size(&self, offset: u64) -> u64 {
        self.sizes.first_from((offset, 0)).filter(|(found, _)| *found == offset).map_or(0, |(_, size)| size.into())
    }
}

impl Default for Lanes {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Lanes {
    /// Empty lanes of a queue whose next message has this offset.
    pub(crate) fn new(end: u64) -> Self {
        Self { lanes: vec![RangeSet::default()], requeued: None, len: 0, end, is_fair: false, bodies: None }
    }

    /// Adds lanes for priorities up to this one. Existing messages stay in their lanes.
    pub(crate) fn up_to(&mut self, priority: u8) {
        let lanes = usize::from(priority) + 1;
        if self.lanes.len() < lanes {
            self.lanes.resize_with(lanes, RangeSet::default);
        }
    }

    /// Adds missing lanes.
    pub(crate) fn adopt_priorities(&mut self, rules: &Rules) {
        self.is_fair = rules.priorities == Priorities::NormalAndHigh;
        self.up_to(if self.is_fair { 1 } else { rules.priorities.max_strict() });
    }

    /// Moves all messages to the lowest lane.
    pub(crate) fn flatten(&mut self) {
        for lane in 1..self.lanes.len() {
            for range in std::mem::take(&mut self.lanes[lane]).iter() {
                self.lanes[0].insert(range);
            }
        }
    }

    /// Adds missing lanes, and starts or stops counting the bytes of bodies.
    pub(crate) fn adopt(&mut self, rules: &Rules) {
        self.adopt_priorities(rules);
        if rules.max_bytes.is_some() != self.bodies.is_some() {
            self.bodies = rules.max_bytes.map(|_| Bodies::default());
        }
    }

    /// Sets the size of a message's body, usually before the message becomes ready.
    pub(crate) fn weigh(&mut self, offset: u64, body: u32) {
        let ready = self.bodies.is_some() && self.contains(offset);
        if let Some(bodies) = &mut self.bodies
            && bodies.sizes.insert((offset, body))
        {
            bodies.all += u64::from(body);
            bodies.ready += if ready { u64::from(body) } else { 0 };
        }
    }

    /// The message has left the queue.
    pub(crate) fn forget(&mut self, offset: u64) {
        if let Some(bodies) = &mut self.bodies {
            let removed = bodies.sizes.take_from((offset, 0), |(found, _)| *found == offset);
            bodies.all -= removed.map_or(0, |(_, size)| u64::from(size));
        }
    }

    /// Bytes of the bodies of ready messages, if they are counted.
    pub(crate) fn body_bytes(&self) -> u64 {
        self.bodies.as_ref().map_or(0, |bodies| bodies.ready)
    }

    /// The bytes of the bodies of all messages in the queue, ready or not, if sizes are counted.
    pub(crate) fn total_body_bytes(&self) -> u64 {
        self.bodies.as_ref().map_or(0, |bodies| bodies.all)
    }

    /// The mean body size of all messages in the queue, ready or not, if sizes are counted.
    pub(crate) fn mean_body_size(&self) -> u64 {
        self.bodies.as_ref().and_then(|bodies| bodies.all.checked_div(bodies.sizes.len() as u64)).unwrap_or(0)
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn requeued_from(&self, offset: u64) -> impl Iterator<Item = u64> {
        self.requeued.iter().flat_map(move |requeued| requeued.offsets_from(offset))
    }

    /// Moves a ready message behind all messages below the offset `next`. Its priority counts again
    /// when it is next returned, as it does on a new leader.
    pub(crate) fn move_to_back(&mut self, offset: u64, next: u64) {
        if let Some(lane) = self.lanes.iter_mut().position(|lane| lane.remove_one(offset)) {
            self.requeued.get_or_insert_default().push(offset, lane as u8, next);
        }
    }

    /// See [`Requeued::set_lane`].
    pub(crate) fn set_requeued_lane(&mut self, offset: u64, lane: u8) {
        if let Some(requeued) = &mut self.requeued {
            requeued.set_lane(offset, lane);
        }
    }

    /// Whether the next delivery of a quorum queue goes to the oldest message. The turn follows from the number of
    /// messages that are no longer ready. Unlike a counter of deliveries, that number is the same on the next leader.
    #[inline]
    pub(crate) fn is_turn_of_oldest(&self) -> bool {
        self.is_fair && self.taken() % 3 == 2
    }

    /// The number of offsets that are no longer ready.
    pub(crate) fn taken(&self) -> u64 {
        self.end - self.len
    }

    /// The messages from the offset `floor` on, in order of delivery if nothing changes. `taken` is [`Self::taken`] of
    /// the lanes with all ready messages.
    pub(crate) fn upcoming(&self, floor: u64, mut taken: u64) -> impl Iterator<Item = u64> {
        let mut higher = self.lanes[1..].iter().rev().flat_map(move |lane| lane.iter_from(floor).flatten()).peekable();
        let mut in_place = self.lanes[0].iter_from(floor).flatten().peekable();
        let moved = || self.requeued.iter().flat_map(|requeued| requeued.iter());
        let front = moved().take_while(|(_, next)| *next == FRONT).map(|(offset, _)| offset);
        let mut requeued = moved().skip_while(|(_, next)| *next == FRONT).peekable();
        let lowest = std::iter::from_fn(move || {
            let moved = requeued.next_if(|(_, next)| in_place.peek().is_none_or(|first| first >= next));
            moved.map(|(offset, _)| offset).or_else(|| in_place.next())
        });
        let mut lowest = lowest.peekable();
        front.chain(std::iter::from_fn(move || {
            let is_turn_of_oldest = self.is_fair && taken % 3 == 2;
            taken += 1;
            let is_next = |low: &u64| higher.peek().is_none_or(|high| is_turn_of_oldest && low < high);
            lowest.next_if(is_next).or_else(|| higher.next())
        }))
    }

    /// The next message in order of delivery.
    pub(crate) fn head(&self, is_turn_of_oldest: bool) -> Option<u64> {
        self.next(is_turn_of_oldest).map(|(offset, _)| offset)
    }

    pub(crate) fn requeued(&self) -> Option<&Requeued> {
        self.requeued.as_deref()
    }

    pub(crate) fn place(&self, offset: u64) -> Option<Place> {
        let in_place = self.lanes.iter().position(|lane| lane.contains(offset)).map(|lane| (lane as u8, None));
        in_place.or_else(|| self.requeued.as_ref()?.place(offset).map(|(lane, next)| (lane, Some(next))))
    }

    /// The next message with its lane, or with `None` if it was moved to the back.
    fn next(&self, is_turn_of_oldest: bool) -> Option<(u64, Option<usize>)> {
        self.choose(|_, lane| lane.first(), self.requeued(), is_turn_of_oldest)
    }

    /// Like [`Self::next`], among the messages that `first_in` picks from each lane and those in `requeued`.
    #[inline]
    pub(crate) fn choose(
        &self,
        first_in: impl Fn(usize, &RangeSet) -> Option<u64>,
        requeued: Option<&Requeued>,
        is_turn_of_oldest: bool,
    ) -> Option<(u64, Option<usize>)> {
        if let Some(offset) = requeued.and_then(Requeued::front) {
            return Some((offset, None));
        }
        let first = first_in(0, &self.lanes[0]);
        let requeued = requeued.and_then(|requeued| requeued.before(first));
        let lowest = requeued.map(|offset| (offset, None)).or(first.map(|offset| (offset, Some(0))));
        let mut higher = self.lanes.iter().enumerate().skip(1).rev();
        let Some(highest) = higher.find_map(|(nth, lane)| Some((first_in(nth, lane)?, Some(nth)))) else {
            return lowest;
        };
        lowest.filter(|(offset, _)| is_turn_of_oldest && *offset < highest.0).or(Some(highest))
    }

    /// The oldest message of the highest priority, among those from this offset on.
    pub(crate) fn head_from(&self, offset: u64) -> Option<u64> {
        self.lanes.iter().rev().find_map(|lane| lane.first_from(offset))
    }

    /// The lowest offset.
    pub(crate) fn first(&self) -> Option<u64> {
        self.lanes.iter().filter_map(RangeSet::first).chain(self.requeued_from(0).next()).min()
    }

    /// The lowest offset from this one on.
    pub(crate) fn first_from(&self, offset: u64) -> Option<u64> {
        self.lanes.iter().filter_map(|lane| lane.first_from(offset)).chain(self.requeued_from(offset).next()).min()
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.lanes.iter().any(|lane| lane.contains(offset))
            || self.requeued.as_ref().is_some_and(|requeued| requeued.contains(offset))
    }

    /// Removes the next message, and returns it with its lane.
    pub(crate) fn pop(&mut self, is_turn_of_oldest: bool) -> Option<(u64, u8)> {
        let (offset, lane) = self.next(is_turn_of_oldest)?;
        let Some(lane) = lane else { return self.remove(offset).map(|lane| (offset, lane)) };
        self.lanes[lane].pop_first();
        self.left(offset);
        Some((offset, lane as u8))
    }

    /// Adds one message.
    pub(crate) fn insert(&mut self, offset: u64, lane: u8) {
        let last = self.lanes.len() - 1;
        self.end = self.end.max(offset + 1);
        if self.lanes[usize::from(lane).min(last)].insert_one(offset) {
            self.len += 1;
            if let Some(bodies) = &mut self.bodies {
                bodies.ready += bodies.size(offset);
            }
        }
    }

    /// Adds messages without priority, whose body sizes are not counted.
    pub(crate) fn insert_range(&mut self, range: Range<u64>) {
        let before = self.lanes[0].len();
        self.end = self.end.max(range.end);
        self.lanes[0].insert(range);
        self.len += self.lanes[0].len() - before;
    }

    /// Removes one message. Returns its lane if it was ready.
    pub(crate) fn remove(&mut self, offset: u64) -> Option<u8> {
        let lane = self.lanes.iter_mut().position(|lane| lane.remove_one(offset));
        let lane = lane.or_else(|| self.requeued.as_mut()?.remove(offset).map(usize::from))?;
        self.left(offset);
        Some(lane as u8)
    }

    fn left(&mut self, offset: u64) {
        self.len -= 1;
        if let Some(bodies) = &mut self.bodies {
            bodies.ready -= bodies.size(offset);
        }
    }

    /// Removes all messages. Returns their ranges, ascending.
    pub(crate) fn take_all(&mut self) -> Vec<Range<u64>> {
        let mut all = RangeSet::default();
        for lane in &mut self.lanes {
            for range in std::mem::take(lane).iter() {
                all.insert(range);
            }
        }
        self.requeued_from(0).for_each(|offset| _ = all.insert_one(offset));
        self.requeued = None;
        self.len = 0;
        if let Some(bodies) = &mut self.bodies {
            bodies.ready = 0;
        }
        all.iter().collect()
    }
}
