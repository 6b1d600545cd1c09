//! The states of a queue's messages, and whether the queue is open after a takeover.
//!
//! A message is *ready*, *held* by a consumer or a get, *delayed*, *reserved* for another site, or *leaving*. It is
//! leaving from the proposal of its settle or return until that record is committed, so a slow commit never requires a
//! rollback.

mod consumers;
mod delayed;
mod groups;
mod invariants;
mod limits;
mod notifications;
mod priorities;
mod reserved;
mod selective;
mod upcoming;

use std::hash::Hash;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use crate::consumers::{Consumers, Window};
use crate::ready::Ready;
use crate::rules::{Kind, Rules};
use crate::sizes::Sizes;
use crate::timetable::Timetable;
use delayed::Delayed;
pub use groups::{GroupSummary, TopGroups};
pub use invariants::Violation;
pub use limits::Volume;
use notifications::Notifications;
use reserved::Reserved;
pub use selective::Contender;
use warren_ranges::RangeSet;

/// A message given to a consumer or a get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivered<K> {
    /// The consumer or get.
    pub key: K,
    /// The message.
    pub offset: u64,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// Whether the consumer acknowledges nothing (`no-ack`).
    pub no_ack: bool,
}

/// The result of [`Queue::settle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leave {
    /// The message is leaving, and its settle has to be committed.
    Leaving,
    /// The message was leaving already.
    Already,
    /// The queue has no such message.
    Unknown,
}

/// The message and consumer counts of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Ready messages.
    pub ready: u64,
    /// Messages that are delivered and, as far as the leader knows, not acknowledged. Reserved and delayed messages
    /// count too.
    pub unacked: u64,
    /// Consumers, not counting links of other sites.
    pub consumers: u32,
    /// Bytes of all messages. In a long queue this can be an estimate.
    pub bytes: u64,
    /// Whether no message can be delivered and a consumer has room. Consumers with a negative priority, such as
    /// federation's links, do not count, because they take only the surplus.
    pub wanting: bool,
}

/// The holder of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder<K> {
    /// The consumer or get.
    pub key: K,
    /// The message's delivery count when it was delivered.
    pub count: u32,
    /// Whether its settle or return is proposed.
    pub leaving: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    Held,
    Returning,
    /// Also if a return was proposed before the settle.
    Settling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Hold {
    slot: u32,
    /// The message's size; 0 if it was claimed, and the size is not known.
    weight: u32,
    count: u32,
    stage: Stage,
    /// The lane to which the message returns.
    lane: u8,
    /// The message came due while it was held.
    overdue: bool,
}

/// A committed message, with the metadata that the queue's rules need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The message.
    pub offset: u64,
    /// Its priority, which is capped at the queue's highest.
    pub priority: u8,
    /// When it is due, if ever, in milliseconds since 1970.
    pub due: Option<u64>,
    /// Its size in bytes.
    pub weight: u32,
    /// The size of its body in bytes.
    pub body: u32,
}

/// A queue on its leader, for one epoch.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound(deserialize = "K: Deserialize<'de> + Eq + Hash"))]
pub struct Queue<K> {
    ready: Ready,
    /// Retired messages. Their settle is proposed, or follows their transfer to an exchange.
    leaving: RangeSet,
    holds: FxHashMap<u64, Hold>,
    /// Messages reserved for other sites.
    reserved: Reserved,
    /// Messages that are temporarily invisible.
    delayed: Delayed,
    /// The number of holds whose settle or return is proposed.
    leaving_holds: u64,
    /// The number of holds whose return is proposed.
    returning_holds: u64,
    /// The offset after the highest one ever published.
    next: u64,
    /// Messages below this offset may have been delivered by an earlier leader (§6.8), or before they were restored
    /// from a backup.
    inherited: u64,
    /// Only messages below this offset may be delivered (§3, `Watermark`).
    watermark: u64,
    /// The due times of messages in any state.
    timetable: Timetable,
    is_behind: bool,
    notifications: Notifications,
    /// Messages that came due while they were held and have been returned since. They are leaving.
    overdue: Vec<u64>,
    /// False after a takeover until the entry nodes had time to claim. Until then nothing is
    /// delivered, except after [`Queue::open_from`].
    open: bool,
    consumers: Consumers<K>,
    sizes: Sizes,
}

impl<K: Copy + Eq + Hash> Queue<K> {
    /// A closed queue. `live` are its messages, `next` is the offset after the last message, and
    /// below `inherited` an earlier leader may have delivered.
    pub fn new(
        window: Window,
        live: impl IntoIterator<Item = std::ops::Range<u64>>,
        next: u64,
        inherited: u64,
    ) -> Self {
        let mut ready = Ready::new(next);
        let live = RangeSet::from_iter(live);
        live.iter().for_each(|range| ready.insert_range(range));
        Self {
            ready,
            leaving: RangeSet::default(),
            holds: FxHashMap::default(),
            reserved: Reserved::default(),
            delayed: Delayed::default(),
            leaving_holds: 0,
            returning_holds: 0,
            next,
            inherited: inherited.min(next),
            watermark: 0,
            timetable: Timetable::default(),
            is_behind: false,
            notifications: Notifications::default(),
            overdue: Vec::new(),
            open: false,
            consumers: Consumers::new(window),
            sizes: Sizes::inherit(live),
        }
    }

    /// Frees the spare capacity that a burst has left.
    pub fn shrink(&mut self) {
        if self.holds.is_empty() {
            self.holds.shrink_to(3);
        }
        self.sizes.shrink();
        self.ready.shrink();
    }

    /// Opens the queue, because all claims have arrived or are too late. Unclaimed messages may then go to any
    /// consumer.
    pub fn open(&mut self) {
        self.open = true;
        self.ready.floor = None;
        self.consumers.choose_active();
    }

    /// Allows deliveries from this offset on, until the queue opens. Older messages can still be claimed,
    /// and block their groups.
    pub fn open_from(&mut self, floor: u64) {
        self.ready.floor = (!self.open).then_some(floor);
    }

    /// The offset given to [`Queue::open_from`], until the queue opens.
    #[must_use]
    pub fn floor(&self) -> Option<u64> {
        self.ready.floor
    }

    /// Applies changed rules.
    pub fn adopt(&mut self, rules: &Rules) {
        self.ready.adopt(rules);
        self.delayed.is_delay_queue = rules.kind == Kind::Delayed;
        self.consumers.adopt(rules);
        if self.open {
            self.consumers.choose_active();
        }
    }

    /// Whether the queue is open, so that messages may be delivered.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.open
    }

    /// Marks all messages below this offset as possibly delivered, although this leader has not delivered them.
    pub fn may_have_delivered(&mut self, below: u64) {
        self.inherited = self.inherited.max(below);
    }

    /// The offset from which only the delivery counts mark messages as redelivered. `None` while a message is held or
    /// reserved, because its count does not show that delivery yet.
    #[must_use]
    pub fn undelivered(&self) -> Option<u64> {
        (self.holds.is_empty() && self.reserved.idle() == 0).then_some(self.inherited)
    }

    /// Allows the delivery of messages below this offset.
    pub fn set_watermark(&mut self, watermark: u64) {
        self.watermark = self.watermark.max(watermark);
    }

    /// Messages below this offset may be delivered.
    #[must_use]
    pub fn watermark(&self) -> u64 {
        self.watermark
    }

    /// Adds committed messages, which are consecutive from `first`. Those that are known already are skipped.
    pub fn published(&mut self, first: u64, weights: &[u32]) {
        let end = first + weights.len() as u64;
        let start = first.max(self.next);
        if start >= end {
            return;
        }
        let known = (start - first) as usize;
        (start..).zip(&weights[known..]).for_each(|(offset, weight)| self.sizes.add(offset, *weight));
        self.ready.insert_range(start..end);
        self.next = end;
    }

    /// The inherited messages that do not count towards the queue's bytes yet.
    #[must_use]
    pub fn unweighed(&self) -> &RangeSet {
        self.sizes.unweighed()
    }

    /// Counts the [`Queue::unweighed`] messages: those in `sample` (offset and size, ascending)
    /// exactly, and each of the others as `mean` bytes.
    pub fn weigh(&mut self, sample: &[(u64, u32)], mean: u32) {
        self.sizes.weigh(sample, mean);
    }

    /// Whether some consumer without a selector has room for a message.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.consumers.front().is_some()
    }

    /// Whether a new message would be delivered immediately: a consumer has room, or no message waits for one.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        let has_room = || self.has_room() || self.selections().any(|id| self.consumers.front_in(Some(id)).is_some());
        self.consumer_count() > 0 && !self.consumers.is_paused && (self.ready.unblocked().is_empty() || has_room())
    }

    /// The number of messages that consumers, gets and links hold.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.holds.len() as u64 - self.leaving_holds
    }

    /// The lowest ready message that is not below `offset`.
    #[must_use]
    pub fn first_ready_from(&self, offset: u64) -> Option<u64> {
        self.ready.all().first_from(offset)
    }

    /// The next message in order of delivery, deliverable or not. Messages that wait for their group are skipped.
    #[must_use]
    pub fn head(&self) -> Option<u64> {
        self.ready.head()
    }

    /// Whether any message is ready, even if its group is blocked.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        !self.ready.all().is_empty()
    }

    /// The number of attached consumers.
    #[must_use]
    pub fn consumer_count(&self) -> u32 {
        self.consumers.attached()
    }

    /// Whether this message is ready.
    #[must_use]
    pub fn is_ready(&self, offset: u64) -> bool {
        self.ready.contains(offset)
    }

    /// The next message to deliver, if it may be delivered.
    #[must_use]
    pub fn deliverable(&self) -> Option<u64> {
        if !self.open && self.ready.floor.is_none() || self.consumers.is_paused {
            return None;
        }
        self.ready.head().filter(|offset| *offset < self.watermark)
    }

    /// Delivers the next message to the consumer whose turn it is. `weight` is the message's size,
    /// `count` its committed delivery count.
    pub fn deliver(&mut self, weight: u32, count: u32) -> Option<Delivered<K>> {
        self.deliverable()?;
        let slot = self.consumers.front()?;
        let key = self.consumers.key(slot)?;
        let (offset, lane) = self.ready.pop()?;
        self.holds.insert(offset, Hold { slot, weight, count, stage: Stage::Held, lane, overdue: false });
        self.consumers.served(slot, weight);
        let no_ack = self.consumers.is_no_ack(slot);
        Some(Delivered { key, offset, redelivered: self.redelivered(offset, count), no_ack })
    }

    /// Gives the next message to a get, which holds it under `key`.
    pub fn get(&mut self, key: K, weight: u32, count: u32) -> Option<Delivered<K>> {
        self.deliverable()?;
        let (offset, lane) = self.ready.pop()?;
        let slot = self.consumers.slot(key);
        self.holds.insert(offset, Hold { slot, weight, count, stage: Stage::Held, lane, overdue: false });
        self.consumers.holds(slot);
        Some(Delivered { key, offset, redelivered: self.redelivered(offset, count), no_ack: false })
    }

    /// Handles an entry node's claim that `key` holds this message with this delivery count. It succeeds if the message
    /// is not held, `key` may have it, and the count is the committed one (§6.8).
    pub fn claim(&mut self, offset: u64, key: K, count: u32, committed: u32) -> bool {
        if count != committed {
            return false;
        }
        // A link can hold only messages reserved for its own site. If the holder is not attached
        // any more, its site is not known, and the claim of a reserved message counts.
        let place = match self.consumers.site(&key) {
            site if self.reserved.contains(offset) => self.reserved.claim(offset, site),
            // By this leader's clock, the message's delivery time may not have come yet.
            None => self.ready.remove(offset).or_else(|| self.delayed.take(offset)).map(|lane| (lane, false)),
            Some(_) => None,
        };
        let Some((lane, overdue)) = place else { return false };
        let slot = self.consumers.slot(key);
        self.holds.insert(offset, Hold { slot, weight: 0, count, stage: Stage::Held, lane, overdue });
        self.consumers.holds(slot);
        true
    }

    /// Makes a message ready again that was delivered but never reached its holder.
    pub fn release(&mut self, offset: u64) -> bool {
        if self.holds.get(&offset).is_none_or(|hold| hold.stage != Stage::Held) {
            return false;
        }
        self.make_available(offset);
        true
    }

    /// The holder of this message, whether the message is leaving or not.
    #[must_use]
    pub fn holder(&self, offset: u64) -> Option<Holder<K>> {
        let hold = self.holds.get(&offset)?;
        let key = self.consumers.key(hold.slot)?;
        Some(Holder { key, count: hold.count, leaving: hold.stage != Stage::Held })
    }

    /// The offset that the next committed message gets.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.next
    }

    /// The offsets and delivery counts of the messages whose holders `is_selected` accepts, ascending. Leaving messages
    /// are omitted.
    pub fn held_by(&self, is_selected: impl Fn(&K) -> bool) -> Vec<(u64, u32)> {
        let mut held: Vec<(u64, u32)> = self
            .holds
            .iter()
            .filter(|(_, hold)| {
                hold.stage == Stage::Held && self.consumers.key(hold.slot).is_some_and(|key| is_selected(&key))
            })
            .map(|(offset, hold)| (*offset, hold.count))
            .collect();
        held.sort_unstable();
        held
    }

    /// Starts to settle this message, regardless of its holder.
    pub fn settle(&mut self, offset: u64) -> Leave {
        if let Some(hold) = self.holds.get_mut(&offset) {
            match std::mem::replace(&mut hold.stage, Stage::Settling) {
                Stage::Settling => return Leave::Already,
                Stage::Returning => self.returning_holds -= 1,
                Stage::Held => self.leaving_holds += 1,
            }
            self.consumers.release_prefetch(hold.slot);
            Leave::Leaving
        } else if self.ready.remove(offset).is_some() || self.delayed.remove(offset) {
            self.leaving.insert_one(offset);
            Leave::Leaving
        } else if self.leaving.contains(offset) {
            Leave::Already
        } else if self.reserved.forget(offset) {
            self.leaving.insert_one(offset);
            Leave::Leaving
        } else {
            Leave::Unknown
        }
    }

    /// Starts to return this message to the queue. Returns false if it is not held, or is leaving already.
    pub fn start_return(&mut self, offset: u64) -> bool {
        let Some(hold) = self.holds.get_mut(&offset) else { return false };
        if hold.stage != Stage::Held {
            return false;
        }
        hold.stage = Stage::Returning;
        self.leaving_holds += 1;
        self.returning_holds += 1;
        true
    }

    /// Whether any return is proposed and not committed.
    #[must_use]
    pub fn is_any_returning(&self) -> bool {
        self.returning_holds > 0
    }

    /// Retires all ready messages. Returns their ranges, ascending.
    pub fn purge(&mut self) -> Vec<std::ops::Range<u64>> {
        let ranges = self.ready.take_all();
        for range in &ranges {
            self.leaving.insert(range.clone());
        }
        ranges
    }

    /// The settle is committed, so the message is gone. Returns its holder, if it had one.
    pub fn settled(&mut self, offset: u64) -> Option<K> {
        let holder = self.remove(offset);
        self.sweep_due_times();
        holder
    }

    #[inline]
    fn remove(&mut self, offset: u64) -> Option<K> {
        self.notifications.forget(offset);
        self.forget_declined(offset);
        let was_reserved = self.reserved.forget(offset);
        if let Some(hold) = self.holds.remove(&offset) {
            self.ready.forget(offset);
            self.sizes.remove(offset, Some(hold.weight).filter(|weight| *weight > 0));
            return self.end_hold(hold);
        }
        let was_here = self.ready.remove(offset).is_some()
            || self.leaving.remove_one(offset)
            || was_reserved
            || self.delayed.remove(offset);
        self.ready.forget(offset);
        if was_here {
            self.sizes.remove(offset, None);
        }
        None
    }

    /// The return is committed, so the message is ready again in its place, unless a settle follows
    /// in the log. Returns its holder.
    pub fn returned(&mut self, offset: u64) -> Option<K> {
        match self.holds.get(&offset)?.stage {
            // The return was not requested in this epoch, so the message stays with its current holder.
            Stage::Held => None,
            Stage::Returning => self.make_available(offset),
            Stage::Settling => {
                let hold = self.holds.remove(&offset)?;
                self.reserved.forget(offset);
                self.leaving.insert_one(offset);
                self.end_hold(hold)
            }
        }
    }

    /// Whether this message is in the queue, in any state.
    #[must_use]
    pub fn contains(&self, offset: u64) -> bool {
        self.ready.contains(offset)
            || self.holds.contains_key(&offset)
            || self.leaving.contains(offset)
            || self.reserved.contains(offset)
            || self.delayed.contains(offset)
    }

    /// Whether this message is acknowledged, purged or dead, and not yet settled.
    #[must_use]
    pub fn is_leaving(&self, offset: u64) -> bool {
        self.leaving.contains(offset) || self.holds.get(&offset).is_some_and(|hold| hold.stage == Stage::Settling)
    }

    /// The message and consumer counts of the queue.
    #[must_use]
    pub fn counts(&self) -> Counts {
        // In a delay queue, rescheduled messages count as ready like the others.
        let (waiting, delayed) =
            if self.delayed.is_delay_queue { (self.delayed.len(), 0) } else { (0, self.delayed.len()) };
        Counts {
            ready: self.ready.all().len() + waiting,
            unacked: self.held() + self.reserved.idle() + delayed,
            consumers: self.consumers.attached(),
            bytes: self.sizes.bytes(),
            wanting: self.ready.unblocked().is_empty() && self.consumers.is_wanting(),
        }
    }

    /// Whether a message with this delivery count may have been delivered before.
    #[must_use]
    pub fn redelivered(&self, offset: u64, count: u32) -> bool {
        count > 0 || offset < self.inherited
    }

    fn make_available(&mut self, offset: u64) -> Option<K> {
        let hold = self.holds.remove(&offset)?;
        if self.reserved.make_available(offset, hold.overdue) {
            // It waits for the next link of its site.
        } else if hold.overdue {
            self.leaving.insert_one(offset);
            self.overdue.push(offset);
        } else {
            self.ready.insert(offset, hold.lane);
        }
        self.end_hold(hold)
    }

    /// Updates the counters for a hold that has ended. Returns the holder.
    fn end_hold(&mut self, hold: Hold) -> Option<K> {
        let key = self.consumers.key(hold.slot);
        if hold.stage != Stage::Held {
            self.leaving_holds -= 1;
        }
        self.returning_holds -= u64::from(hold.stage == Stage::Returning);
        if hold.stage != Stage::Settling {
            self.consumers.release_prefetch(hold.slot);
        }
        self.consumers.hold_ended(hold.slot);
        key
    }
}
