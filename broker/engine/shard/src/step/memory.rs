//! The types by which a shard and its driver keep the node within its memory budget.

use warren_types::NodeId;

/// A way by which bodies leave a shard. The driver limits the bytes in each, for all shards together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlet {
    /// The consumers and readers on this node, which may be the shard's own.
    Clients(NodeId),
    /// The mirrors on this node that are catching up.
    Mirrors(NodeId),
    /// The mover.
    Mover,
}

/// The bytes of messages that a shard accounts for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// Publishes that it has passed to leaders, and that are not answered yet.
    pub copies: usize,
    /// Entries that are not applied yet.
    pub tails: usize,
    /// Bodies that leaders keep for their next deliveries.
    pub caches: usize,
    /// Messages that the mover has.
    pub moving: usize,
    /// Deliveries that wait for the node's lease.
    pub parked: usize,
}
