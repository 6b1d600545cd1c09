//! Tracks the holders of messages and the consumers that wait for them. Consumers with room are served by priority and
//! then round-robin. The links of each other site have a separate wait list.

mod flow;
mod rotation;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::Hash;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use crate::credit::Credit;
use crate::rules::Rules;
use crate::selections::SelectionId;
use crate::wait_list::WaitList;
use rotation::{Rotation, Selective};

/// The priority of a link that takes only the messages that are already reserved for its site.
pub const ONLY_RESERVED: i32 = i32::MIN;

/// A consumer's options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The maximum number of unacknowledged messages; 0 means no limit.
    pub prefetch: u32,
    /// The consumer does not acknowledge, so `prefetch` does not apply.
    pub no_ack: bool,
    /// The consumer requests exclusive use of the queue.
    pub exclusive: bool,
    /// Consumers with a higher priority are served first.
    pub priority: i32,
    /// Set for a link of another site. A link gets only the messages that are [reserved](crate::Queue::reserve) for its
    /// site, and does not count as a consumer.
    pub site: Option<u32>,
}

/// The delivery window: the limit on deliveries to one consumer that are not yet written to its socket. It bounds
/// memory where the prefetch does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// The number of messages.
    pub messages: usize,
    /// The number of bytes. The message that exceeds it is still sent.
    pub bytes: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self { messages: 2_000, bytes: 1 << 20 }
    }
}

/// Another consumer has exclusive use of the queue, or exclusive use was requested while there are other consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the queue is in exclusive use, or in use and wanted exclusively")]
pub struct ExclusiveUse;

/// A holder of messages: a consumer, a cancelled consumer, or a get.
#[derive(Debug, Serialize, Deserialize)]
struct Holder<K> {
    key: K,
    /// The held messages that count towards the prefetch: all except those with a proposed settle. A returned message
    /// counts until it is ready again.
    held: u32,
    /// The number of entries in the queue's hold map that refer to this slot.
    hold_count: u32,
    consumer: Option<Consumer>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Consumer {
    options: Options,
    selection: Option<SelectionId>,
    /// Sizes of the deliveries not yet written to the socket, oldest first.
    unwritten: VecDeque<u32>,
    unwritten_bytes: u64,
    /// The consumer's node is unreachable, so it gets nothing until the node claims again.
    suspended: bool,
    /// Its ticket in its wait list, if it has room.
    ticket: Option<u64>,
    /// Its position in the order of attaching.
    order: u64,
    /// When it became the single active consumer, on the same scale as `order`; 0 if it has not.
    activated: u64,
    /// Its part of a channel-wide prefetch.
    share: Option<u32>,
    credit: Credit,
    /// When it last joined its wait list. Unlike the ticket, this carries over to the next leader.
    turn: u64,
}

impl Consumer {
    /// The maximum number of unacknowledged messages.
    fn limit(&self) -> u32 {
        let Options { no_ack, prefetch, .. } = self.options;
        let prefetch = if no_ack || prefetch == 0 { u32::MAX } else { prefetch };
        self.share.map_or(prefetch, |share| share.min(prefetch))
    }

    /// Whether its prefetch, share or credit is used up while it holds this many messages.
    fn is_full(&self, held: u32) -> bool {
        held >= self.limit() || self.credit.left() == 0
    }

    /// How many more messages its prefetch, its share and the window's number of messages allow while it holds this
    /// many.
    fn room(&self, held: u32, window: Window) -> u64 {
        let in_window = window.messages.saturating_sub(self.unwritten.len()) as u64;
        in_window.min(self.limit().saturating_sub(held).into())
    }

    /// Whether it counts as waiting for messages although its channel has given it no share.
    fn awaits_share(&self) -> bool {
        self.share == Some(0) && self.options.priority >= 0 && self.options.site.is_none()
    }
}

/// A site's links.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Links {
    attached: u32,
    /// The links that have room.
    wait_list: WaitList,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(bound(deserialize = "K: Deserialize<'de> + Eq + Hash"))]
pub(crate) struct Consumers<K> {
    window: Window,
    /// A limit on unacknowledged messages that applies to each consumer besides its prefetch.
    pub(crate) max_unacked: Option<u32>,
    slots: Vec<Option<Holder<K>>>,
    free: Vec<u32>,
    by_key: FxHashMap<K, u32>,
    /// The consumers without a selector that have room.
    rotation: Rotation,
    selective: BTreeMap<SelectionId, Selective>,
    next_ticket: u64,
    next_turn: u64,
    /// The links of each site.
    links: Vec<Links>,
    attached: u32,
    /// The number of consumers for which [`Consumer::awaits_share`] is true.
    awaiting_shares: u32,
    exclusive: Option<u32>,
    /// Requests for exclusive use are ignored ([`Rules::is_quorum`]).
    shared: bool,
    /// Single active consumer: only one is served, until it detaches.
    single: bool,
    /// See [`Rules::is_quorum`].
    preempts: bool,
    /// No consumer is served ([`Rules::paused`]).
    pub(crate) is_paused: bool,
    active: Option<u32>,
    /// All attached consumers, in the order in which they would become the active one.
    successors: BTreeSet<(Reverse<i32>, u64, u32)>,
    next_order: u64,
}

impl<K: Copy + Eq + Hash> Consumers<K> {
    pub(crate) fn new(window: Window) -> Self {
        Self {
            window,
            max_unacked: None,
            slots: Vec::new(),
            free: Vec::new(),
            by_key: FxHashMap::default(),
            rotation: BTreeMap::new(),
            selective: BTreeMap::new(),
            next_ticket: 0,
            next_turn: 1,
            links: Vec::new(),
            attached: 0,
            awaiting_shares: 0,
            exclusive: None,
            shared: false,
            single: false,
            preempts: false,
            is_paused: false,
            active: None,
            successors: BTreeSet::new(),
            next_order: 0,
        }
    }

    pub(crate) fn attached(&self) -> u32 {
        self.attached
    }

    pub(crate) fn sole(&self) -> Option<K> {
        self.key(if self.single { self.active } else { self.exclusive }?)
    }

    pub(crate) fn is_attached(&self, key: &K) -> bool {
        self.by_key.get(key).and_then(|slot| self.get(*slot)).is_some_and(|h| h.consumer.is_some())
    }

    /// Whether the consumer in this slot acknowledges nothing.
    pub(crate) fn is_no_ack(&self, slot: u32) -> bool {
        self.get(slot).and_then(|holder| holder.consumer.as_ref()).is_some_and(|consumer| consumer.options.no_ack)
    }

    pub(crate) fn key(&self, slot: u32) -> Option<K> {
        self.get(slot).map(|h| h.key)
    }

    /// The keys of the attached consumers, in the order in which they were attached.
    pub(crate) fn keys(&self) -> Vec<K> {
        let mut keys: Vec<(u64, K)> =
            self.slots.iter().flatten().filter_map(|h| h.consumer.as_ref().map(|c| (c.order, h.key))).collect();
        keys.sort_unstable_by_key(|(order, _)| *order);
        keys.into_iter().map(|(_, key)| key).collect()
    }

    /// For each slot, the number of messages that count towards its prefetch, and the number of all its holds.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (u32, u32)> {
        self.slots.iter().map(|holder| holder.as_ref().map_or((0, 0), |holder| (holder.held, holder.hold_count)))
    }

    /// The number of attached consumers and links.
    pub(crate) fn all_attached(&self) -> u64 {
        u64::from(self.attached) + self.links.iter().map(|links| u64::from(links.attached)).sum::<u64>()
    }

    fn get(&self, slot: u32) -> Option<&Holder<K>> {
        self.slots.get(slot as usize).and_then(Option::as_ref)
    }

    fn get_mut(&mut self, slot: u32) -> Option<&mut Holder<K>> {
        self.slots.get_mut(slot as usize).and_then(Option::as_mut)
    }

    /// The slot of a key, created if there is none.
    pub(crate) fn slot(&mut self, key: K) -> u32 {
        if let Some(slot) = self.by_key.get(&key) {
            return *slot;
        }
        let holder = Some(Holder { key, held: 0, hold_count: 0, consumer: None });
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = holder;
                slot
            }
            None => {
                self.slots.push(holder);
                (self.slots.len() - 1) as u32
            }
        };
        self.by_key.insert(key, slot);
        slot
    }

    /// Attaches a consumer, or renews it with these options: its delivery window is empty again,
    /// and it is no longer suspended.
    pub(crate) fn attach(
        &mut self,
        key: K,
        options: Options,
        selection: Option<SelectionId>,
    ) -> Result<(), ExclusiveUse> {
        let options = Options { exclusive: options.exclusive && !self.shared, ..options };
        let slot = self.slot(key);
        if let Some(site) = options.site {
            let links = (site as usize + 1).max(self.links.len());
            self.links.resize_with(links, Links::default);
        }
        let alone = self.attached == u32::from(self.is_attached(&key));
        let taken = self.exclusive.is_some_and(|owner| owner != slot);
        // With a single active consumer, exclusive use is always refused.
        if options.site.is_none() && (taken || (options.exclusive && (self.single || !alone))) {
            self.free_if_unused(slot);
            return Err(ExclusiveUse);
        }
        self.leave_rotation(slot);
        selection.into_iter().for_each(|id| self.selective.entry(id).or_default().attached += 1);
        self.leave_selection(self.selection(&key));
        let order = self.next_order;
        let Some(holder) = self.slots.get_mut(slot as usize).and_then(Option::as_mut) else { return Ok(()) };
        let (order, activated, new) = match &holder.consumer {
            Some(consumer) => (consumer.order, consumer.activated, false),
            None => (order, 0, true),
        };
        if let Some(before) = &holder.consumer {
            self.successors.remove(&(Reverse(before.options.priority), order, slot));
            self.awaiting_shares -= u32::from(before.awaits_share());
        }
        if options.site.is_none() {
            self.successors.insert((Reverse(options.priority), order, slot));
        }
        holder.consumer = Some(Consumer {
            options,
            selection,
            unwritten: VecDeque::new(),
            unwritten_bytes: 0,
            suspended: false,
            ticket: None,
            order,
            activated,
            share: None,
            credit: Credit::default(),
            turn: 0,
        });
        if new {
            *self.number(options.site) += 1;
            self.next_order += 1;
        }
        if options.site.is_some() {
            // Links are never exclusive.
        } else if options.exclusive {
            self.exclusive = Some(slot);
        } else if self.exclusive == Some(slot) {
            self.exclusive = None;
        }
        self.enter_rotation(slot);
        Ok(())
    }

    /// Detaches a consumer, which keeps its messages. Returns false if it was not attached, or is a link of another
    /// site.
    pub(crate) fn detach(&mut self, key: &K) -> bool {
        let Some(&slot) = self.by_key.get(key) else { return false };
        self.leave_rotation(slot);
        let Some(holder) = self.get_mut(slot) else { return false };
        let Some(consumer) = holder.consumer.take() else { return false };
        let site = consumer.options.site;
        self.leave_selection(consumer.selection);
        self.awaiting_shares -= u32::from(consumer.awaits_share());
        self.successors.remove(&(Reverse(consumer.options.priority), consumer.order, slot));
        *self.number(site) -= 1;
        if self.exclusive == Some(slot) {
            self.exclusive = None;
        }
        if self.active == Some(slot) {
            self.active = None;
        }
        // Empty priority levels are removed only here, so that they are not recreated at each delivery.
        self.rotation.retain(|_, level| !level.is_empty());
        self.free_if_unused(slot);
        site.is_none()
    }

    /// The count of attached links of a site, or of consumers.
    fn number(&mut self, site: Option<u32>) -> &mut u32 {
        match site.and_then(|site| self.links.get_mut(site as usize)) {
            Some(links) => &mut links.attached,
            None => &mut self.attached,
        }
    }

    /// The site whose link this is, if it is one.
    pub(crate) fn site(&self, key: &K) -> Option<u32> {
        let holder = self.by_key.get(key).and_then(|slot| self.get(*slot))?;
        holder.consumer.as_ref()?.options.site
    }

    /// Whether the site has a link attached.
    pub(crate) fn is_linked(&self, site: u32) -> bool {
        self.links.get(site as usize).is_some_and(|links| links.attached > 0)
    }

    /// The link of this site whose turn it is.
    pub(crate) fn front_of(&self, site: u32) -> Option<u32> {
        self.links.get(site as usize).filter(|_| !self.is_paused)?.wait_list.front()
    }

    /// How many more messages may be reserved for the links of this site now.
    pub(crate) fn room_of(&self, site: u32) -> u64 {
        let Some(links) = self.links.get(site as usize).filter(|_| !self.is_paused) else { return 0 };
        let room = |slot: u32| {
            let holder = self.get(slot)?;
            let consumer = holder.consumer.as_ref().filter(|consumer| consumer.options.priority != ONLY_RESERVED)?;
            Some(consumer.room(holder.held, self.window))
        };
        links.wait_list.listed(|(slot, ticket)| is_listed(&self.slots, slot, ticket)).filter_map(room).sum()
    }

    pub(crate) fn adopt(&mut self, rules: &Rules) {
        self.single = rules.single_active;
        self.preempts = rules.is_quorum;
        self.shared = rules.is_quorum;
        self.is_paused = rules.paused;
    }

    /// Chooses the next active consumer if there is none: of those with the highest priority, the
    /// one that was attached first.
    pub(crate) fn elect_active(&mut self) {
        if self.single && self.active.is_none() {
            self.activate(self.successors.first().map(|(.., slot)| *slot));
        }
        self.preempt();
    }

    /// The reachable consumer that is to replace the active one because its priority is higher.
    fn challenger(&self) -> Option<u32> {
        let consumer = |slot: u32| self.get(slot)?.consumer.as_ref();
        let priority = consumer(self.active.filter(|_| self.preempts)?)?.options.priority;
        let higher = self.successors.iter().take_while(|(other, ..)| other.0 > priority);
        higher.map(|(.., slot)| *slot).find(|slot| consumer(*slot).is_some_and(|other| !other.suspended))
    }

    /// Activates the challenger when the active consumer holds no more messages, so that two
    /// consumers never work at the same time.
    fn preempt(&mut self) {
        if let Some(challenger) = self.challenger()
            && self.active.and_then(|slot| self.get(slot)).is_some_and(|holder| holder.hold_count == 0)
        {
            self.activate(Some(challenger));
        }
    }

    fn activate(&mut self, slot: Option<u32>) {
        self.active = slot;
        self.next_order += 1;
        let now = self.next_order;
        if let Some(consumer) = slot.and_then(|slot| self.get_mut(slot)?.consumer.as_mut()) {
            consumer.activated = now;
        }
    }

    pub(crate) fn number_from(&mut self, first: u64) {
        self.next_order = self.next_order.max(first);
        self.next_turn = self.next_turn.max(first);
    }

    pub(crate) fn standing(&self, key: &K) -> Option<(u64, u64)> {
        let consumer = self.get(*self.by_key.get(key)?)?.consumer.as_ref()?;
        Some((consumer.order, consumer.activated))
    }

    /// Restores a consumer's position in the order of attaching, and its activation.
    pub(crate) fn restore_standing(&mut self, key: &K, order: u64, activated: u64) {
        let Some(&slot) = self.by_key.get(key) else { return };
        let Some(consumer) = self.get_mut(slot).and_then(|holder| holder.consumer.as_mut()) else { return };
        consumer.activated = consumer.activated.max(activated);
        let priority = Reverse(consumer.options.priority);
        let before = std::mem::replace(&mut consumer.order, order);
        if self.successors.remove(&(priority, before, slot)) {
            self.successors.insert((priority, order, slot));
        }
    }

    /// Chooses the active consumer at the start of an epoch. The previously active one comes first: the one that holds
    /// messages, or else the one that was activated last.
    pub(crate) fn choose_active(&mut self) {
        if !self.single || self.active.is_some() {
            return;
        }
        let candidates = self.slots.iter().zip(0u32..).filter_map(|(holder, slot)| {
            let holder = holder.as_ref()?;
            let consumer = holder.consumer.as_ref().filter(|consumer| consumer.options.site.is_none())?;
            let was_active = (holder.hold_count == 0, Reverse(consumer.activated));
            Some((was_active, Reverse(consumer.options.priority), consumer.order, slot))
        });
        self.activate(candidates.min().map(|(.., slot)| slot));
        self.preempt();
    }

    /// Stops deliveries to a consumer until it is attached again.
    pub(crate) fn suspend(&mut self, key: &K) {
        let Some(&slot) = self.by_key.get(key) else { return };
        self.leave_rotation(slot);
        if let Some(consumer) = self.get_mut(slot).and_then(|h| h.consumer.as_mut()) {
            consumer.suspended = true;
        }
    }

    /// This many deliveries to the consumer were written to its socket.
    pub(crate) fn written(&mut self, key: &K, messages: u32) {
        let Some(&slot) = self.by_key.get(key) else { return };
        if let Some(consumer) = self.get_mut(slot).and_then(|h| h.consumer.as_mut()) {
            let count = (messages as usize).min(consumer.unwritten.len());
            for weight in consumer.unwritten.drain(..count) {
                consumer.unwritten_bytes -= u64::from(weight);
            }
        }
        self.enter_rotation(slot);
    }

    /// The consumer in this slot was served a message of this size.
    pub(crate) fn served(&mut self, slot: u32, weight: u32) {
        self.leave_rotation(slot);
        if let Some(consumer) = self.get_mut(slot).and_then(|h| h.consumer.as_mut()) {
            consumer.credit.spend();
            consumer.unwritten.push_back(weight);
            consumer.unwritten_bytes += u64::from(weight);
        }
        self.holds(slot);
        self.enter_rotation(slot);
    }

    /// Adds a message to those that the slot holds.
    pub(crate) fn holds(&mut self, slot: u32) {
        if let Some(holder) = self.get_mut(slot) {
            holder.held += 1;
            holder.hold_count += 1;
            if holder.consumer.as_ref().is_some_and(|consumer| holder.held >= consumer.limit()) {
                self.leave_rotation(slot);
            }
        }
    }

    /// One message of the slot no longer counts towards its prefetch.
    pub(crate) fn release_prefetch(&mut self, slot: u32) {
        if let Some(holder) = self.get_mut(slot) {
            holder.held = holder.held.saturating_sub(1);
        }
        self.enter_rotation(slot);
    }

    /// An entry for this slot was removed from the queue's hold map.
    pub(crate) fn hold_ended(&mut self, slot: u32) {
        if let Some(holder) = self.get_mut(slot) {
            holder.hold_count = holder.hold_count.saturating_sub(1);
        }
        self.free_if_unused(slot);
        self.preempt();
    }

    fn free_if_unused(&mut self, slot: u32) {
        let Some(holder) = self.get(slot) else { return };
        if holder.consumer.is_none() && holder.hold_count == 0 {
            let key = holder.key;
            self.by_key.remove(&key);
            self.slots[slot as usize] = None;
            self.free.push(slot);
        }
    }
}

/// Whether a consumer is still in its wait list with that ticket.
fn is_listed<K>(slots: &[Option<Holder<K>>], slot: u32, ticket: u64) -> bool {
    let consumer = slots.get(slot as usize).and_then(Option::as_ref).and_then(|holder| holder.consumer.as_ref());
    consumer.is_some_and(|consumer| consumer.ticket == Some(ticket))
}
