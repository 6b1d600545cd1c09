//! The statistics that the clients of one virtual host may read.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::admin::Totals;
use crate::follower::Follower;

/// A number of packets in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packets {
    /// The `PUBLISH` packets.
    pub publishes: u64,
    /// The packets of all other types.
    pub others: u64,
}

/// The statistics of one virtual host, as one node knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The time since the node started.
    pub uptime: Duration,
    /// The sessions and retained messages in the whole cluster.
    pub totals: Totals,
    /// The packets that this node has received from the virtual host's clients.
    pub received: Packets,
    /// The packets that it has sent to them.
    pub sent: Packets,
}

/// [`Packets`] that all connections add to.
#[derive(Default)]
pub(crate) struct PacketCounters {
    publishes: AtomicU64,
    others: AtomicU64,
}

impl PacketCounters {
    #[inline]
    pub(crate) fn add(&self, packets: Packets) {
        for (counter, count) in [(&self.publishes, packets.publishes), (&self.others, packets.others)] {
            if count > 0 {
                counter.fetch_add(count, Relaxed);
            }
        }
    }

    fn get(&self) -> Packets {
        Packets { publishes: self.publishes.load(Relaxed), others: self.others.load(Relaxed) }
    }
}

impl Follower {
    pub(crate) fn summary(&self) -> Summary {
        let uptime = self.node.started_at.elapsed();
        Summary { uptime, totals: self.totals(), received: self.received.get(), sent: self.sent.get() }
    }
}
