//! Detects that the cluster removed this node while it was unreachable. Raft no longer replicates to a removed node, so
//! its own catalog never shows the removal.

use std::time::Duration;

use tokio::time::timeout;
use warren_types::{NodeId, Process};

use crate::clock;
use crate::core::Core;
use crate::raft::machine::Catalog;
use crate::raft_leader::Denied;
use crate::service::to_wire;

/// The polling interval of a node without a lease, and the timeout of each request.
const INTERVAL: Duration = Duration::from_secs(1);

impl Catalog {
    /// Refuses a process whose disk is retired. Retirement is permanent, so even an outdated catalog is evidence of it.
    pub(crate) fn check_member(&self, process: Process) -> Result<(), Denied> {
        if self.state().retired().any(|disk| disk == process.member()) {
            return Err(Denied::Refused(
                "its data directory is obsolete: the node was removed, or has rejoined with another directory; empty it \
                 to join again"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Whether the catalog has removed this node, which has not registered again since.
    pub(crate) fn is_forgotten(&self, node: NodeId) -> bool {
        let state = self.state();
        state.node(node).is_none() && state.retired().any(|disk| disk.node == node)
    }
}

impl Core {
    /// Returns the reason once another node of this cluster reports that this node's disk is retired.
    pub(crate) async fn removed(&self) -> String {
        loop {
            clock::tick(INTERVAL).await;
            if !self.lease.is_valid()
                && let Some(why) = self.ask_about_removal().await
            {
                return why;
            }
        }
    }

    pub(crate) async fn ask_about_removal(&self) -> Option<String> {
        let roster = self.gossip()?.roster().borrow().clone();
        let records = roster.values().map(|seen| &seen.record);
        for record in records.filter(|record| record.cluster() == self.peers.cluster()) {
            let node = record.process().node;
            let Some(mut client) = self.peers.client(node).ok().filter(|_| node != self.node()) else { continue };
            let request = to_wire(self.process(), Some(self.peers.header(node)));
            if let Ok(Err(status)) = timeout(INTERVAL, client.check_member(request)).await
                && let Denied::Refused(why) = Denied::from(status)
            {
                return Some(why);
            }
        }
        None
    }
}
