//! The paths between the machines, and their faults.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{HostId, Kernel};

/// The range of the delay on a healthy path, in microseconds.
const BASE_DELAY_MICROS: (u64, u64) = (50, 400);
/// The largest payload that passes a path which drops [`Traffic::LargePackets`], in bytes.
const SMALL_PACKET_BYTES: usize = 1_200;

/// A class of packets that a fault can drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Traffic {
    /// The datagrams of gossip.
    Gossip,
    /// The connections of Raft, leases and probes.
    Catalog,
    /// The replication links, which are modelled.
    Replication,
    /// Full-sized packets of any protocol, as on a path with a wrong MTU.
    LargePackets,
}

impl Traffic {
    pub(crate) const PROTOCOLS: [Self; 3] = [Self::Gossip, Self::Catalog, Self::Replication];
}

/// One direction between two machines.
#[derive(Clone, Debug, Default)]
pub(crate) struct Path {
    pub(crate) dropped: BTreeSet<Traffic>,
    pub(crate) delay: Duration,
    pub(crate) loss_percent: u64,
}

impl Path {
    /// Whether every packet arrives, however late.
    pub(crate) fn is_reliable(&self) -> bool {
        self.dropped.is_empty() && self.loss_percent == 0
    }
}

impl Kernel {
    pub(crate) fn path(&mut self, from: HostId, to: HostId) -> &mut Path {
        &mut self.paths[from][to]
    }

    /// Decides whether one packet with this payload in bytes arrives.
    pub(super) fn passes(&mut self, from: HostId, to: HostId, protocol: Traffic, bytes: usize) -> bool {
        let path = &self.paths[from][to];
        let is_too_large = bytes > SMALL_PACKET_BYTES && path.dropped.contains(&Traffic::LargePackets);
        let is_dropped = self.hosts[to].is_off || path.dropped.contains(&protocol) || is_too_large;
        !is_dropped && !self.rng.percent(path.loss_percent)
    }

    /// Decides whether one packet of a connection arrives and is acknowledged.
    pub(crate) fn passes_with_ack(&mut self, from: HostId, to: HostId, protocol: Traffic, bytes: usize) -> bool {
        self.passes(from, to, protocol, bytes) && self.passes(to, from, protocol, 0)
    }

    /// Draws the time at which a packet arrives that is sent now.
    pub(super) fn arrival(&mut self, from: HostId, to: HostId) -> Duration {
        let added = self.paths[from][to].delay;
        let (low, high) = BASE_DELAY_MICROS;
        let variation = self.rng.between(low, high + added.as_micros() as u64 / 8);
        self.now + added + Duration::from_micros(variation)
    }
}
