//! The bodies that a leader holds, and where they go next.

use warren_types::Moment;

use super::{Leader, Shared};
use crate::bodies::Destination;
use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::step::Outlet;

/// The prefetch limit while the shard has too many unacknowledged messages. Consumers that acknowledge keep draining.
const REDUCED_PREFETCH: u32 = 100;
/// The interval in microseconds at which a queue checks whether other queues have made room.
const PREFETCH_CHECK: u64 = 1_000_000;

impl Leader {
    pub(crate) fn unacked(&self) -> u64 {
        self.shared.queue.held()
    }

    /// The bytes of its messages that the mover has.
    pub(crate) fn moving_bytes(&self) -> usize {
        self.retirement.transfers.moving_bytes()
    }

    pub(crate) fn has_cache(&self) -> bool {
        !self.shared.bodies.is_empty() || self.dispatch.scan.is_some()
    }

    pub(crate) fn evict_cache(&mut self, budget: &mut Budget) {
        self.shared.bodies.evict(budget);
        self.dispatch.scan.iter_mut().for_each(|scan| scan.evict(budget));
    }

    /// The outlet for which bodies are read now. Browsers and links of other sites count as local clients.
    pub(crate) fn outlet(&self, cluster: &Cluster) -> Outlet {
        let bodies = &self.shared.bodies;
        if bodies.is_awaited_by(Destination::Mover) && !bodies.is_awaited_by(Destination::Consumers) {
            return Outlet::Mover;
        }
        self.shared.next_client().unwrap_or(Outlet::Clients(cluster.me.node))
    }
}

impl Shared {
    /// Reduces the consumers' prefetch at the shard's limit, and restores it at three quarters of the limit.
    #[inline]
    pub(super) fn adjust_prefetch(&mut self, budget: &Budget, cluster: &Cluster) {
        let limit = cluster.settings.shard_unacked;
        match self.queue.max_unacked() {
            None if budget.held.unacked >= limit => self.queue.set_max_unacked(Some(REDUCED_PREFETCH)),
            Some(_) if budget.held.unacked < limit / 4 * 3 => self.queue.set_max_unacked(None),
            _ => {}
        }
    }

    /// When [`Self::adjust_prefetch`] may allow further deliveries without any input for this queue.
    pub(super) fn prefetch_check(&self, now: Moment) -> Option<Moment> {
        let is_limited = self.queue.held() >= self.queue.max_unacked()?.into() && self.queue.has_ready();
        is_limited.then(|| now.plus_micros(PREFETCH_CHECK))
    }

    fn next_client(&self) -> Option<Outlet> {
        let key = self.queries.first_get().or_else(|| self.queue.next_consumer())?;
        Some(Outlet::Clients(key.process.node))
    }

    /// Whether a new message would probably go to a congested outlet. It must then stay out of the cache, so that it is
    /// read when there is room.
    #[inline]
    pub(super) fn is_congested(&self, cluster: &Cluster) -> bool {
        let moves = || (self.is_delay_queue() || self.rules.dead_letter.is_some()).then_some(Outlet::Mover);
        !cluster.congested.is_empty()
            && self.next_client().or_else(moves).is_some_and(|outlet| cluster.congested.contains(&outlet))
    }
}
