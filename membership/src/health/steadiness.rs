//! Decides whether this node is [steady](crate::heartbeats).

use warren_catalog::health::{Assessment, Path};
use warren_types::NodeId;

use crate::core::Core;
use crate::heartbeats::MAX_PEERS;

/// A node is steady after this many observations in a row without a doubt. A loss of packets that causes a doubt only now
/// and then must be measured at gossip's full rate for longer than [`super::loss`] needs.
const OBSERVATIONS: u32 = 25;

/// The number of observations since the last doubt.
#[derive(Default)]
pub(super) struct Steadiness(u32);

impl Steadiness {
    /// Adds the latest observation, and returns whether this node is steady.
    pub(super) fn observe(&mut self, core: &Core) -> bool {
        self.0 = if is_all_well(core) { self.0.saturating_add(1) } else { 0 };
        self.0 >= OBSERVATIONS
    }
}

fn is_all_well(core: &Core) -> bool {
    let latest = core.health.latest();
    let Some(own) = latest.reports.get(&core.process()) else { return false };
    let is_well = |node: NodeId| {
        let round_trip = own.paths.get(&node).copied().and_then(Path::round_trip);
        core.liveness.live_process(node).is_some()
            && !core.heartbeats.is_late(node)
            && round_trip.is_some_and(|time| time <= own.tolerance)
            && own.links.as_ref().is_some_and(|links| links.contains(&node))
    };
    let peers: Vec<NodeId> = core.liveness.links().borrow().iter().map(|(node, _)| *node).collect();
    let Assessment { findings, impaired, .. } = &latest.assessment;
    peers.len() <= MAX_PEERS
        && peers.into_iter().all(is_well)
        && findings.is_empty()
        && impaired.is_empty()
        && core.health.exchanges.are_all_answered()
        && core.lease.is_valid()
        && core.delays.allowance().is_zero()
}
