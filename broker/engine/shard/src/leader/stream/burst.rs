//! Limits what a stream sends in one turn. Its readers share a page here, but each gets a copy on its way to the client.
//! A reader beyond the limit requests its page again, and that read waits until the reader's [`Outlet`] has room.

use warren_types::NodeId;

use crate::cluster::Cluster;
use crate::step::Outlet;

pub(super) struct Burst<'a> {
    /// The bytes that may still be sent. The message that exceeds them is sent too.
    left: usize,
    congested: &'a [Outlet],
}

impl<'a> Burst<'a> {
    /// A turn that `has_read` the log has waited for room already.
    pub(super) fn new(cluster: &'a Cluster, has_read: bool) -> Self {
        let congested = if has_read { &[] } else { cluster.congested.as_slice() };
        Self { left: cluster.settings.burst_bytes, congested }
    }

    /// Whether a reader on this node may get messages.
    pub(super) fn allows(&self, node: NodeId) -> bool {
        self.left > 0 && !self.congested.contains(&Outlet::Clients(node))
    }

    pub(super) fn spend(&mut self, bytes: usize) {
        self.left = self.left.saturating_sub(bytes);
    }
}
