//! Serves the other sites that share the queue (§4.9). A message is reserved for a site by a record
//! before one of the site's links gets it. It belongs to that site until the site settles it,
//! returns it unused, or is given up by an operator.

use bytes::Bytes;
use warren_queue_messages::Delivery;
use warren_replication::mutation::{self, Mutation};
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_replication::types::Offset;

use super::{Leader, Log, weight};
use crate::bodies::{Budget, Destination};
use crate::cluster_view::ClusterView;
use crate::step::SiteStatus;

/// The index of a site, which is added at its first use.
pub(super) fn number(sites: &mut Vec<Bytes>, site: &Bytes) -> u32 {
    let at = sites.iter().position(|known| known == site).unwrap_or_else(|| {
        // Copied, because a slice would keep a whole peer frame alive.
        sites.push(Bytes::copy_from_slice(site));
        sites.len() - 1
    });
    at as u32
}

impl Leader {
    /// Whether a link of another site has room for messages that no consumer here wants.
    pub(super) fn is_wanted_elsewhere(&self) -> bool {
        let mut sites = 0..self.sites.len() as u32;
        self.queue.as_ref().is_some_and(|queue| sites.any(|site| queue.wanted_by(site) > 0))
    }

    /// Whether messages reserved for a site can be sent to one of its links as soon as this leader
    /// may deliver.
    pub(super) fn has_for_links(&self) -> bool {
        let mut sites = 0..self.sites.len() as u32;
        self.queue.as_ref().is_some_and(|queue| sites.any(|site| queue.deliverable_to(site).is_some()))
    }

    /// Reserves messages that no consumer here wants for the sites whose links have room, in equal
    /// shares. First takes back what was reserved for sites that have no link any more, if no link
    /// got it, or that were given up.
    pub(super) fn reserve(&mut self, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        let Some(queue) = &mut self.queue else { return };
        if self.sites.is_empty() {
            return;
        }
        let mut back = queue.take_unsent();
        for (site, at) in self.sites.iter().zip(0..) {
            if cluster.lost.contains(site) {
                back.extend(queue.take_reserved(at).unwrap_or_default());
            }
        }
        if !back.is_empty() {
            back.sort_unstable();
            log.propose(Proposal::Reclaim { offsets: back.into_iter().map(Offset).collect() });
        }
        let mut wanting: Vec<(u32, u64, Vec<Offset>)> = (0..self.sites.len() as u32)
            .map(|site| (site, queue.wanted_by(site), Vec::new()))
            .filter(|(_, wanted, _)| *wanted > 0)
            .collect();
        'more: loop {
            let mut reserved = false;
            for (site, wanted, offsets) in &mut wanting {
                if offsets.len() as u64 == *wanted {
                    continue;
                }
                let Some(offset) = queue.reserve(*site) else { break 'more };
                offsets.push(Offset(offset));
                reserved = true;
            }
            if !reserved {
                break;
            }
        }
        for (site, _, offsets) in wanting {
            if !offsets.is_empty() {
                if mutation::on(Mutation::ReserveUncommitted) {
                    offsets.iter().for_each(|offset| queue.reserved(offset.0));
                }
                let site = self.sites[site as usize].clone();
                log.propose(Proposal::Reserve { site, offsets });
            }
        }
    }

    /// The sites that have a link here or messages reserved for them.
    pub(crate) fn site_statuses(&self, queue_state: &QueueState) -> Vec<SiteStatus> {
        let Some(queue) = &self.queue else { return Vec::new() };
        let statuses = self.sites.iter().zip(0..).map(|(site, at)| SiteStatus {
            site: String::from_utf8_lossy(site).into_owned(),
            reserved: queue_state.reserved().count(site),
            linked: queue.is_linked(at),
        });
        statuses.filter(|status| status.linked || status.reserved > 0).collect()
    }

    /// Sends messages whose reservation is committed to the sites' links.
    pub(super) fn deliver_to_sites(&mut self, log: &Log<'_>, budget: &mut Budget) {
        let Some(queue) = &mut self.queue else { return };
        if self.sites.is_empty() {
            return;
        }
        let floor = log.queue_state().live().first().map_or(log.queue_state().next_offset(), Offset);
        for site in 0..self.sites.len() as u32 {
            while let Some(offset) = queue.deliverable_to(site) {
                let Some(message) = self.supply.bodies.take(offset, Destination::Sites, budget) else { break };
                let offset = Offset(offset);
                let count = log.queue_state().count(offset);
                let Some(given) = queue.deliver_to(site, weight(&message), count) else { return };
                self.totals.delivered += 1;
                let reservation = log.queue_state().reserved().reservation(offset.0);
                let redelivered = given.redelivered;
                let delivery = Delivery { consumer: given.key, offset, count, redelivered, reservation, message };
                let outbox = self.outboxes.to(given.key.process);
                outbox.deliveries.push(delivery);
                outbox.floor = floor;
            }
        }
    }
}
