//! A simple model of a queue: all messages in one map, each with its priority, due time, size and
//! the site for which it is reserved (§4.9), and all consumers and links in one list.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use warren_queue::{Options, Priorities, Rules, Window};

pub(super) const WINDOW: Window = Window { messages: 4, bytes: 50 };

/// The number of other sites that share the queue.
pub(super) const SITES: u32 = 2;

/// Keys from 8 on belong to links of other sites.
pub(super) fn site_of(key: u8) -> Option<u32> {
    (key >= 8).then_some(u32::from(key) % SITES)
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Place {
    #[default]
    Ready,
    Held(u8),
    Settling(u8),
    Returning(u8),
    ReturningThenSettling(u8),
    Leaving,
    /// Reserved for a site, and no link has it. `Coming`: the reservation is not committed yet;
    /// `Reclaiming`: its end is not.
    Coming,
    Waiting,
    Reclaiming,
    /// Nobody gets it for a while.
    Delayed,
}

impl Place {
    /// Whether the message is delayed, or is reserved for a site and no link has it.
    pub(super) fn is_idle(self) -> bool {
        matches!(self, Self::Coming | Self::Waiting | Self::Reclaiming | Self::Delayed)
    }

    pub(super) fn holder(self) -> Option<u8> {
        match self {
            Self::Held(k) | Self::Settling(k) | Self::Returning(k) | Self::ReturningThenSettling(k) => Some(k),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ModelMessage {
    pub(super) place: Place,
    pub(super) count: u32,
    pub(super) lane: u8,
    pub(super) due: Option<u64>,
    /// It came due while it was held or reserved.
    pub(super) overdue: bool,
    pub(super) body: u32,
    /// The site for which it is reserved, and whether it was reserved in this epoch and never given to a link.
    pub(super) site: Option<u32>,
    pub(super) unsent: bool,
    /// Its holder is the first link that got it.
    pub(super) first: bool,
    pub(super) group: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct ModelConsumer {
    pub(super) key: u8,
    pub(super) options: Options,
    pub(super) unwritten: Vec<u32>,
    pub(super) suspended: bool,
    /// When it last gained room or was served. The consumer with the lowest value is next.
    pub(super) since: u64,
    pub(super) had_room: bool,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) rules: Rules,
    pub(super) messages: BTreeMap<u64, ModelMessage>,
    pub(super) consumers: Vec<ModelConsumer>,
    /// The single active consumer.
    pub(super) active: Option<u8>,
    /// Messages that were returned after they had come due.
    pub(super) overdue: Vec<u64>,
    /// All times that were set as the end of its delay.
    pub(super) wakes: BTreeSet<(u64, u64)>,
    pub(super) next: u64,
    /// The queue knows the groups of the messages below this offset.
    pub(super) assigned: u64,
    pub(super) watermark: u64,
    pub(super) open: bool,
    pub(super) inherited: u64,
    pub(super) clock: u64,
    pub(super) now: u64,
}

impl Model {
    /// The messages that count towards its prefetch. A returned message counts until the return is committed.
    pub(super) fn held(&self, key: u8) -> u32 {
        let counts = |place: Place| [Place::Held(key), Place::Returning(key)].contains(&place);
        self.messages.values().filter(|m| counts(m.place)).count() as u32
    }

    pub(super) fn room(&self, c: &ModelConsumer) -> bool {
        let held = self.held(c.key);
        !c.suspended
            && c.unwritten.len() < WINDOW.messages
            && c.unwritten.iter().map(|w| u64::from(*w)).sum::<u64>() < WINDOW.bytes
            && (c.options.no_ack || c.options.prefetch == 0 || held < c.options.prefetch)
    }

    /// Consumers that have gained room go to the end of the line, and an idle active consumer yields.
    pub(super) fn settle_rooms(&mut self) {
        if self.active.is_some() && !self.messages.values().any(|m| m.place.holder() == self.active) {
            self.active = self.challenger().or(self.active);
        }
        for i in 0..self.consumers.len() {
            let room = self.room(&self.consumers[i]);
            if room && !self.consumers[i].had_room {
                self.clock += 1;
                self.consumers[i].since = self.clock;
            }
            self.consumers[i].had_room = room;
        }
    }

    /// The consumers without links of other sites.
    pub(super) fn local(&self) -> impl Iterator<Item = &ModelConsumer> {
        self.consumers.iter().filter(|c| c.options.site.is_none())
    }

    pub(super) fn next_consumer(&self) -> Option<usize> {
        (0..self.consumers.len())
            .filter(|i| self.consumers[*i].had_room && self.consumers[*i].options.site.is_none())
            .filter(|i| !self.rules.single_active || self.active == Some(self.consumers[*i].key))
            .filter(|_| self.challenger().is_none())
            .min_by_key(|i| (Reverse(self.consumers[*i].options.priority), self.consumers[*i].since))
    }

    /// When the queue opens, a consumer that holds messages already becomes the active one.
    pub(super) fn choose_active(&mut self) {
        let has = |key| self.messages.values().any(|m| m.place.holder() == Some(key));
        let holders = self.local().filter(|c| has(c.key));
        let chosen = holders.min_by_key(|c| Reverse(c.options.priority)).map(|c| c.key);
        if self.rules.single_active && self.active.is_none() {
            self.active = chosen;
        }
        self.succeed_active();
    }

    /// Otherwise, and later, the active consumer is the first one of the highest priority, until it leaves.
    pub(super) fn succeed_active(&mut self) {
        if self.open && self.rules.single_active && self.active.is_none() {
            self.active = self.local().min_by_key(|c| Reverse(c.options.priority)).map(|c| c.key);
        }
    }

    /// The first reachable consumer of the highest priority, if it outranks the active one.
    fn challenger(&self) -> Option<u8> {
        let active = self.local().find(|c| self.rules.is_quorum && self.active == Some(c.key))?;
        let higher = self.local().filter(|c| !c.suspended && c.options.priority > active.options.priority);
        higher.min_by_key(|c| Reverse(c.options.priority)).map(|c| c.key)
    }

    pub(super) fn ready(&self) -> impl Iterator<Item = (u64, &ModelMessage)> {
        self.messages.iter().filter(|(_, m)| m.place == Place::Ready).map(|(o, m)| (*o, m))
    }

    /// Whether the message has to wait for its group, or for its group to be known.
    pub(super) fn is_blocked(&self, offset: u64) -> bool {
        let waits = |group| {
            self.rules.groups.as_ref().is_some_and(|groups| groups.is_held)
                || self.messages.range(..offset).any(|(_, m)| m.group == Some(group))
        };
        self.rules.groups.is_some() && (offset >= self.assigned || self.messages[&offset].group.is_some_and(waits))
    }

    pub(super) fn head(&self) -> Option<u64> {
        self.first_of(|offset| !self.is_blocked(offset))
    }

    fn first_of(&self, counts: impl Fn(u64) -> bool) -> Option<u64> {
        let mut ready = self.ready().filter(|(o, _)| counts(*o));
        if self.rules.priorities == Priorities::NormalAndHigh && (self.next - self.ready().count() as u64) % 3 == 2 {
            return ready.next().map(|(o, _)| o);
        }
        ready.min_by_key(|(o, m)| (Reverse(m.lane), *o)).map(|(o, _)| o)
    }

    pub(super) fn deliverable(&self) -> Option<u64> {
        self.head().filter(|head| self.open && *head < self.watermark)
    }

    pub(super) fn place(&mut self, offset: u64, place: Place) {
        self.messages.get_mut(&offset).unwrap().place = place;
    }

    pub(super) fn put_back(&mut self, offset: u64) {
        let m = self.messages.get_mut(&offset).unwrap();
        m.first = false;
        if m.site.is_some() {
            m.place = Place::Waiting;
        } else if m.overdue {
            m.place = Place::Leaving;
            self.overdue.push(offset);
        } else {
            m.place = Place::Ready;
        }
    }

    /// The message leaves the queue.
    pub(super) fn leave(&mut self, offset: u64) {
        let m = self.messages.get_mut(&offset).unwrap();
        m.place = Place::Leaving;
        m.site = None;
        m.unsent = false;
        m.first = false;
    }

    /// The message is delivered to this consumer or link.
    pub(super) fn serve(&mut self, offset: u64, consumer: usize) {
        self.hold(offset, self.consumers[consumer].key);
        self.consumers[consumer].unwritten.push(10);
        self.clock += 1;
        self.consumers[consumer].since = self.clock;
    }

    pub(super) fn hold(&mut self, offset: u64, key: u8) {
        let m = self.messages.get_mut(&offset).unwrap();
        m.place = Place::Held(key);
        m.first = m.unsent;
        m.unsent = false;
    }

    /// A link can hold only messages reserved for its own site. The site of a detached link is not known.
    pub(super) fn may_claim(&self, m: &ModelMessage, key: u8) -> bool {
        let site = self.consumers.iter().find(|c| c.key == key).and_then(|c| c.options.site);
        match m.site {
            Some(_) => m.place == Place::Waiting && (site.is_none() || site == m.site),
            None => matches!(m.place, Place::Ready | Place::Delayed) && site.is_none(),
        }
    }

    pub(super) fn is_linked(&self, site: u32) -> bool {
        self.consumers.iter().any(|c| c.options.site == Some(site))
    }

    /// As many messages as the site's links have room for, and only if no consumer here has room.
    pub(super) fn wanted_by(&self, site: u32) -> u64 {
        if !self.open || self.next_consumer().is_some() || self.rules.groups.is_some() {
            return 0;
        }
        let room = |c: &ModelConsumer| {
            let held = self.held(c.key);
            let prefetch = if c.options.prefetch == 0 { u32::MAX } else { c.options.prefetch - held };
            u64::from(prefetch.min((WINDOW.messages - c.unwritten.len()) as u32))
        };
        let links = self.consumers.iter().filter(|c| c.options.site == Some(site) && c.had_room);
        let is_pending = |m: &&ModelMessage| m.site == Some(site) && matches!(m.place, Place::Coming | Place::Waiting);
        links.map(room).sum::<u64>().saturating_sub(self.messages.values().filter(is_pending).count() as u64)
    }

    /// The first message that waits for a site, and the link whose turn it is.
    pub(super) fn deliverable_to(&self, site: u32) -> Option<(u64, usize)> {
        let links = (0..self.consumers.len()).filter(|i| self.consumers[*i].options.site == Some(site));
        let link = links.filter(|i| self.consumers[*i].had_room).min_by_key(|i| self.consumers[*i].since)?;
        let mut waiting = self.messages.iter().filter(|(_, m)| m.site == Some(site) && m.place == Place::Waiting);
        waiting.next().filter(|_| self.open).map(|(offset, _)| (*offset, link))
    }

    pub(super) fn reserve(&mut self, offset: u64, site: u32) {
        let m = self.messages.get_mut(&offset).unwrap();
        m.place = Place::Coming;
        m.site = Some(site);
    }

    /// Starts to reclaim the messages that wait for a site.
    pub(super) fn take_back(&mut self, whose: impl Fn(&Self, &ModelMessage) -> bool) -> Vec<u64> {
        let back = self.messages.iter().filter(|(_, m)| m.place == Place::Waiting && whose(self, m));
        let back: Vec<u64> = back.map(|(offset, _)| *offset).collect();
        for offset in &back {
            let m = self.messages.get_mut(offset).unwrap();
            m.place = Place::Reclaiming;
            m.unsent = false;
        }
        back
    }

    pub(super) fn reclaim(&mut self, offset: u64) {
        let m = self.messages.get_mut(&offset).unwrap();
        m.site = None;
        m.first = false;
        if m.place == Place::Reclaiming {
            self.put_back(offset);
        }
    }

    pub(super) fn take_due(&mut self, fresh: u64) -> Vec<u64> {
        let mut taken = std::mem::take(&mut self.overdue);
        let now = self.now;
        let mut due: Vec<(u64, u64)> = self.messages.iter().filter_map(|(o, m)| Some((m.due?, *o))).collect();
        due.retain(|(due, _)| *due <= now);
        due.sort_unstable();
        for (time, offset) in due {
            let m = self.messages.get_mut(&offset).unwrap();
            if offset >= fresh && now <= time + 5_000 {
                continue;
            }
            m.due = None;
            match m.place {
                Place::Ready | Place::Delayed => {
                    m.place = Place::Leaving;
                    taken.push(offset);
                }
                Place::Leaving => {}
                _ => m.overdue = true,
            }
        }
        taken
    }

    pub(super) fn delay(&mut self, offset: u64, until: Option<u64>) -> bool {
        let found = self.messages.get_mut(&offset).filter(|m| matches!(m.place, Place::Ready | Place::Delayed));
        let Some(message) = found else { return false };
        message.place = Place::Delayed;
        self.wakes.extend(until.map(|until| (until, offset)));
        true
    }

    pub(super) fn end_delays(&mut self) -> Vec<u64> {
        let later = self.wakes.split_off(&(self.now + 1, 0));
        let over = std::mem::replace(&mut self.wakes, later);
        let mut awake = Vec::new();
        for (_, offset) in over {
            if self.messages.get(&offset).is_some_and(|m| m.place == Place::Delayed) {
                self.place(offset, Place::Ready);
                awake.push(offset);
            }
        }
        awake
    }

    pub(super) fn take_excess(&mut self) -> Vec<u64> {
        let mut excess = Vec::new();
        while self.rules.max_length.is_some_and(|max| self.ready().count() as u64 > max)
            || self.rules.max_bytes.is_some_and(|max| self.bodies() > max)
        {
            let Some(head) = self.first_of(|_| true) else { break };
            self.place(head, Place::Leaving);
            excess.push(head);
        }
        excess
    }

    pub(super) fn bodies(&self) -> u64 {
        self.ready().map(|(_, m)| u64::from(m.body)).sum()
    }
}
