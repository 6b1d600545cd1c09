//! An operator gives a site up for lost, and admits it again later (§4.9).

use super::{Node, Up, World};
use crate::clients::Kind;
use crate::sites::SITES;

/// The stages of a site's loss.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lost {
    /// Its links end.
    Gone,
    /// An operator has given it up.
    GivenUp,
    /// It is admitted again. Nodes know that once they have applied this much of the catalog's
    /// log.
    Admitted(usize),
}

impl World {
    pub(super) fn lose_site(&mut self, site: usize) {
        self.lost.entry(SITES[site]).or_insert(Lost::Gone);
    }

    /// Advances the lost sites through their stages.
    pub(super) fn look_after_sites(&mut self) {
        for site in SITES {
            let connects = |client: &Kind| matches!(client, Kind::Link(link) if link.connects(site));
            let linked = self.clients.iter().flatten().any(|client| connects(&client.kind));
            match self.lost.get(site) {
                // Giving a site up is refused while one of its links is connected.
                Some(Lost::Gone) if !linked && (self.calm || self.rng.percent(20)) => {
                    self.note(|| format!("{site} is given up for lost"));
                    self.lost.insert(site, Lost::GivenUp);
                    self.catalog.give_up(site, true);
                    self.oracle.sites(|sites| sites.give_up(site));
                    self.catalog_changed();
                }
                Some(Lost::GivenUp) if !linked && (self.calm || self.rng.percent(8)) => {
                    self.note(|| format!("{site} is admitted again, with empty disks"));
                    self.catalog.give_up(site, false);
                    self.lost.insert(site, Lost::Admitted(self.catalog.log.len()));
                    self.oracle.sites(|sites| sites.emptied(site));
                    self.catalog_changed();
                }
                Some(Lost::Admitted(after)) => {
                    // A leader that does not know it yet has no lease any more.
                    let knows = |node: &Node| {
                        let leased = |up: &Up| node.moment(self.now) < up.lease;
                        node.up.as_ref().is_none_or(|up| up.applied >= *after || !leased(up))
                    };
                    if self.nodes.iter().all(knows) {
                        self.lost.remove(site);
                        self.oracle.sites(|sites| sites.admitted(site));
                    }
                }
                _ => {}
            }
        }
    }
}
