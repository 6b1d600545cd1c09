//! Serves the other sites that share the queue (§4.9). A record reserves a message for a site before one of the site's
//! links gets it. The message belongs to that site until the site settles it or returns it unused, or until an operator
//! declares the site lost.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_queue::Queue;
use warren_queue_messages::ConsumerKey;
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_types::{Offset, mutate};

use super::Context;
use super::delivery::Receiver;
use crate::bodies::Destination;
use crate::leader::{Log, weight};
use crate::step::SiteStatus;

/// The sites. The queue knows each by its index here.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sites(Vec<Site>);

#[derive(Debug, Serialize, Deserialize)]
struct Site {
    name: Bytes,
    /// The messages that it has acknowledged in this epoch.
    moved: u64,
}

impl Sites {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn numbers(&self) -> Range<u32> {
        0..self.0.len() as u32
    }

    /// The index of a site, which is added at its first use.
    pub(super) fn number(&mut self, site: &Bytes) -> u32 {
        let index = self.0.iter().position(|known| known.name == site).unwrap_or_else(|| {
            // Copied, because a slice would keep a whole peer frame alive.
            self.0.push(Site { name: Bytes::copy_from_slice(site), moved: 0 });
            self.0.len() - 1
        });
        index as u32
    }

    /// Whether a link has room for messages that no local consumer takes.
    pub(super) fn have_room(&self, queue: &Queue<ConsumerKey>) -> bool {
        self.numbers().any(|site| queue.wanted_by(site) > 0)
    }

    /// Whether a link has room for a message that is reserved for its site.
    pub(super) fn have_deliverable(&self, queue: &Queue<ConsumerKey>) -> bool {
        self.numbers().any(|site| queue.deliverable_to(site).is_some())
    }

    /// Counts the messages of links among those that are about to be settled.
    #[inline]
    pub(crate) fn count_moved(&mut self, offsets: &[Offset], queue: &Queue<ConsumerKey>) {
        if !self.is_empty() {
            for site in offsets.iter().filter_map(|offset| queue.holding_site(offset.0)) {
                self.0.get_mut(site as usize).into_iter().for_each(|site| site.moved += 1);
            }
        }
    }

    /// The sites that have a link, or have reserved or taken messages.
    pub(crate) fn statuses(&self, queue: &Queue<ConsumerKey>, state: &QueueState) -> Vec<SiteStatus> {
        let statuses = self.0.iter().zip(0..).map(|(site, number)| SiteStatus {
            site: String::from_utf8_lossy(&site.name).into_owned(),
            reserved: state.reserved().count(&site.name),
            moved: site.moved,
            linked: queue.is_linked(number),
        });
        statuses.filter(|status| status.linked || status.reserved > 0 || status.moved > 0).collect()
    }

    /// Ends obsolete reservations, makes new ones, and delivers the messages whose reservation is committed.
    pub(super) fn serve(&self, cx: &mut Context<'_, '_>) {
        if self.is_empty() {
            return;
        }
        // Sites without a link lose their unsent messages, and lost sites lose all.
        let mut reclaimed = cx.shared.queue.take_unsent();
        for (_, site) in self.0.iter().zip(0..).filter(|(site, _)| cx.cluster.lost.contains(&site.name)) {
            reclaimed.extend(cx.shared.queue.take_reserved(site).unwrap_or_default());
        }
        if !reclaimed.is_empty() {
            reclaimed.sort_unstable();
            cx.log.propose(Proposal::Reclaim { offsets: reclaimed.into_iter().map(Offset).collect() });
        }
        self.reserve(&mut cx.shared.queue, cx.log);
        for site in self.numbers() {
            while let Some(offset) = cx.shared.queue.deliverable_to(site)
                && let Some(message) = cx.shared.bodies.take(offset, Destination::Sites, cx.budget)
            {
                let count = cx.log.queue_state().count(Offset(offset));
                let Some(to) = cx.shared.queue.deliver_to(site, weight(&message), count) else { return };
                cx.deliver(Receiver::Site, to, count, message);
            }
        }
    }

    /// Reserves the messages that no local consumer takes for the sites whose links have room, in equal shares.
    fn reserve(&self, queue: &mut Queue<ConsumerKey>, log: &mut Log<'_>) {
        let mut shares: Vec<_> = self.numbers().map(|site| (site, queue.wanted_by(site), Vec::new())).collect();
        'rounds: for round in 0..shares.iter().map(|(_, wanted, _)| *wanted).max().unwrap_or(0) {
            for (site, _, offsets) in shares.iter_mut().filter(|(_, wanted, _)| round < *wanted) {
                let Some(offset) = queue.reserve(*site) else { break 'rounds };
                offsets.push(Offset(offset));
            }
        }
        for (site, _, offsets) in shares.into_iter().filter(|(.., offsets)| !offsets.is_empty()) {
            mutate!(ReserveUncommitted: offsets.iter().for_each(|offset| queue.reserved(offset.0)));
            log.propose(Proposal::Reserve { site: self.0[site as usize].name.clone(), offsets });
        }
    }
}
