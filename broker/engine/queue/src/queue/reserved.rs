//! Messages reserved for another site (§4.9 of docs/internals/REPLICATION.md). Only that site's links get them. Otherwise they
//! count as delivered and unacknowledged.

use std::hash::Hash;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use super::{Delivered, Hold, Queue, Stage};
use warren_ranges::RangeSet;

/// The state of a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Place {
    /// The record that reserves the message is proposed.
    Reserving,
    /// It is reserved, and no link has it.
    Waiting,
    /// A link has it, and the queue has a hold for it.
    Held {
        /// Whether no link has received the message before.
        first: bool,
    },
    /// The record that ends the reservation is proposed.
    Leaving,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Reservation {
    site: u32,
    place: Place,
    /// The lane to which it returns when the reservation ends.
    lane: u8,
    /// The message came due while it was reserved.
    overdue: bool,
}

/// The reserved messages of one site that no link has.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Site {
    waiting: RangeSet,
    /// The waiting messages that were reserved in this epoch and never sent to a link.
    unsent: RangeSet,
    /// The numbers of reservations whose beginning or end is not committed yet.
    reserving: u64,
    leaving: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Reserved {
    reservations: FxHashMap<u64, Reservation>,
    sites: Vec<Site>,
}

impl Reserved {
    pub(super) fn contains(&self, offset: u64) -> bool {
        self.reservations.contains_key(&offset)
    }

    /// The number of reserved messages that no link has.
    pub(super) fn idle(&self) -> u64 {
        self.sites.iter().map(|site| site.waiting.len() + site.reserving + site.leaving).sum()
    }

    fn site(&mut self, site: u32) -> &mut Site {
        let at = site as usize;
        if self.sites.len() <= at {
            self.sites.resize_with(at + 1, Site::default);
        }
        &mut self.sites[at]
    }

    /// Removes and returns a message's reservation, because the message leaves the queue or is ready again.
    fn end(&mut self, offset: u64) -> Option<Reservation> {
        let reservation = self.reservations.remove(&offset)?;
        let site = self.site(reservation.site);
        match reservation.place {
            Place::Reserving => site.reserving -= 1,
            Place::Leaving => site.leaving -= 1,
            Place::Held { .. } => {}
            Place::Waiting => {
                site.waiting.remove_one(offset);
                site.unsent.remove_one(offset);
            }
        }
        Some(reservation)
    }

    /// The message leaves the queue. True if it was reserved.
    pub(super) fn forget(&mut self, offset: u64) -> bool {
        self.end(offset).is_some()
    }

    /// A link no longer has the message, so it waits for the next link of its site. False if it is not reserved.
    pub(super) fn make_available(&mut self, offset: u64, overdue: bool) -> bool {
        let Some(reservation) = self.reservations.get_mut(&offset) else { return false };
        reservation.place = Place::Waiting;
        reservation.overdue = overdue;
        let site = reservation.site;
        self.site(site).waiting.insert_one(offset);
        true
    }

    /// The message has come due. False if it is not reserved.
    pub(super) fn mark_due(&mut self, offset: u64) -> bool {
        self.reservations.get_mut(&offset).map(|reservation| reservation.overdue = true).is_some()
    }

    pub(super) fn clear_overdue(&mut self) {
        self.reservations.values_mut().for_each(|reservation| reservation.overdue = false);
    }

    /// Sets the lane of a message whose priority has become known.
    pub(super) fn set_lane(&mut self, offset: u64, lane: u8) {
        if let Some(reservation) = self.reservations.get_mut(&offset) {
            reservation.lane = lane;
        }
    }

    /// A link of this site gets the message; `None` is a holder whose site is not known. Returns
    /// the message's lane, and whether the message has come due.
    pub(super) fn claim(&mut self, offset: u64, site: Option<u32>) -> Option<(u8, bool)> {
        let reservation = self.reservations.get(&offset)?;
        if reservation.place != Place::Waiting || site.is_some_and(|site| site != reservation.site) {
            return None;
        }
        let site = reservation.site;
        let lane = reservation.lane;
        let overdue = reservation.overdue;
        let site = self.site(site);
        site.waiting.remove_one(offset);
        let first = site.unsent.remove_one(offset);
        let reservation = self.reservations.get_mut(&offset)?;
        reservation.place = Place::Held { first };
        Some((lane, overdue))
    }
}

impl<K: Copy + Eq + Hash> Queue<K> {
    /// How many more messages to reserve for a site: as many as its links have room for, and only
    /// while no consumer here has room. A queue with message groups reserves nothing, because another site
    /// acknowledges a message before its consumer has processed it.
    #[must_use]
    pub fn wanted_by(&self, site: u32) -> u64 {
        if !self.open || self.has_room() || self.has_groups() {
            return 0;
        }
        let pending = self.reserved.sites.get(site as usize).map_or(0, |site| site.waiting.len() + site.reserving);
        self.consumers.room_of(site).saturating_sub(pending)
    }

    /// Reserves the next message for this site. It belongs to the site once that is committed ([`Queue::reserved`]).
    pub fn reserve(&mut self, site: u32) -> Option<u64> {
        self.deliverable()?;
        let (offset, lane) = self.ready.pop()?;
        self.reserved.site(site).reserving += 1;
        self.reserved.reservations.insert(offset, Reservation { site, place: Place::Reserving, lane, overdue: false });
        Some(offset)
    }

    /// The reservation of this message is committed.
    pub fn reserved(&mut self, offset: u64) {
        let Some(reservation) = self.reserved.reservations.get_mut(&offset).filter(|t| t.place == Place::Reserving)
        else {
            return;
        };
        reservation.place = Place::Waiting;
        let site = reservation.site;
        let site = self.reserved.site(site);
        site.reserving -= 1;
        site.waiting.insert_one(offset);
        site.unsent.insert_one(offset);
    }

    /// An earlier leader reserved this message, and may have given it to a link.
    pub fn inherit_reserved(&mut self, offset: u64, site: u32) {
        let lane = self.ready.remove(offset).unwrap_or(0);
        self.reserved.site(site).waiting.insert_one(offset);
        self.reserved.reservations.insert(offset, Reservation { site, place: Place::Waiting, lane, overdue: false });
    }

    /// Whether the message was sent only once, to the link that holds it. Only that link can know that the message is
    /// unused.
    #[must_use]
    pub fn is_first_sent(&self, offset: u64) -> bool {
        self.reserved
            .reservations
            .get(&offset)
            .is_some_and(|reservation| reservation.place == Place::Held { first: true })
    }

    /// Whether a link of this site is attached.
    #[must_use]
    pub fn is_linked(&self, site: u32) -> bool {
        self.consumers.is_linked(site)
    }

    /// Whether this message is reserved for a site, or about to be.
    #[must_use]
    pub fn is_reserved(&self, offset: u64) -> bool {
        self.reserved.contains(offset)
    }

    /// The site whose link holds this message, unless the message is leaving.
    #[must_use]
    pub fn holding_site(&self, offset: u64) -> Option<u32> {
        self.holds.get(&offset).filter(|hold| hold.stage == Stage::Held)?;
        Some(self.reserved.reservations.get(&offset)?.site)
    }

    /// The messages that are reserved for any site, and wait for one of its links.
    pub fn waiting_for_sites(&self) -> impl Iterator<Item = u64> {
        self.reserved.sites.iter().flat_map(|site| site.waiting.iter().flatten())
    }

    /// The next message for the links of this site, if one of them has room.
    #[must_use]
    pub fn deliverable_to(&self, site: u32) -> Option<u64> {
        if !self.open {
            return None;
        }
        self.consumers.front_of(site)?;
        self.reserved.sites.get(site as usize)?.waiting.first()
    }

    /// Delivers that message to the link whose turn it is. `weight` is the message's size, `count`
    /// its committed delivery count.
    pub fn deliver_to(&mut self, site: u32, weight: u32, count: u32) -> Option<Delivered<K>> {
        let offset = self.deliverable_to(site)?;
        let slot = self.consumers.front_of(site)?;
        let key = self.consumers.key(slot)?;
        let (lane, overdue) = self.reserved.claim(offset, Some(site))?;
        self.holds.insert(offset, Hold { slot, weight, count, stage: Stage::Held, lane, overdue });
        self.consumers.served(slot, weight);
        Some(Delivered { key, offset, redelivered: self.redelivered(offset, count), no_ack: false })
    }

    /// Takes the unsent messages of the sites that no longer have a link. The caller proposes the end of these
    /// reservations.
    pub fn take_unsent(&mut self) -> Vec<u64> {
        let mut unsent = Vec::new();
        for (site, number) in self.reserved.sites.iter_mut().zip(0..) {
            if !site.unsent.is_empty() && !self.consumers.is_linked(number) {
                unsent.extend(std::mem::take(&mut site.unsent).iter().flatten());
            }
        }
        unsent.iter().for_each(|offset| self.leave_site(*offset));
        unsent
    }

    /// Takes all messages that wait for a link of this site. The caller proposes the end of these reservations. `None`
    /// if the site has a link here.
    pub fn take_reserved(&mut self, site: u32) -> Option<Vec<u64>> {
        if self.consumers.is_linked(site) {
            return None;
        }
        let all: Vec<u64> = self.reserved.site(site).waiting.iter().flatten().collect();
        all.iter().for_each(|offset| self.leave_site(*offset));
        Some(all)
    }

    fn leave_site(&mut self, offset: u64) {
        let Some(reservation) = self.reserved.reservations.get_mut(&offset) else { return };
        reservation.place = Place::Leaving;
        let site = reservation.site;
        let site = self.reserved.site(site);
        site.waiting.remove_one(offset);
        site.unsent.remove_one(offset);
        site.leaving += 1;
    }

    /// The end of this message's reservation is committed.
    pub fn reclaimed(&mut self, offset: u64) {
        let Some(reservation) = self.reserved.end(offset) else { return };
        match self.holds.get_mut(&offset) {
            // It returns to its old lane once its link has returned it.
            Some(hold) => hold.lane = reservation.lane,
            None if reservation.overdue => {
                self.leaving.insert_one(offset);
                self.overdue.push(offset);
            }
            None => self.ready.insert(offset, reservation.lane),
        }
    }
}
