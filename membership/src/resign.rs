//! Removes a stopped node from its cluster at its own request, for `rabbitmqctl reset`.
//!
//! The process votes in the catalog while it does so, because one of two nodes has no majority alone. It does not
//! register, so the other nodes still count it as stopped and assign no queue to it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::{Instant, sleep, timeout_at};
use warren_catalog::Refusal;
use warren_types::NodeId;

use crate::core::Core;
use crate::propose::{self, ProposeError};
use crate::raft_leader::Denied;
use crate::start::{self, Prepared};
use crate::{MembershipError, controller, join, waiting};

/// The interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of one request to the catalog leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a node is still a member of its cluster.
#[derive(Debug, thiserror::Error)]
pub enum ResignError {
    /// The node's membership did not start.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// The cluster refuses, for example because the node has the last copy of a queue.
    #[error("{0}")]
    Refused(String),
    /// The cluster has not confirmed the removal in time.
    #[error("the cluster has no majority: {0}")]
    NoMajority(String),
}

/// Returns once the node is the only member, or the cluster has confirmed that it is none.
pub(crate) async fn run(core: Arc<Core>, prepared: Prepared, deadline: Instant) -> Result<(), ResignError> {
    core.lifecycle.begin_resigning();
    let resigned = timeout_at(deadline, async {
        start::vote(&core, prepared).await?;
        resign(&core).await
    });
    let resigned = resigned.await.unwrap_or_else(|_| {
        let missing = waiting::without_majority(&core, &join::cluster_processes(&core));
        Err(ResignError::NoMajority(missing.or_else(|| core.waits_for()).unwrap_or_else(|| "no response".to_owned())))
    });
    core.lifecycle.begin_stopping();
    if let Some((gossip, raft)) = core.gossip().zip(core.raft()) {
        gossip.update_record(|record| record.leaving = true).await;
        // The log is already durable.
        let _ = raft.shutdown().await;
        // The announcement spreads in the next gossip round.
        sleep(core.config.timing.gossip * 2).await;
    }
    resigned
}

async fn resign(core: &Core) -> Result<(), ResignError> {
    let mut denied_since = None;
    // The evidence is that a catalog lists this disk as retired, which is permanent. The node may also become the only
    // member meanwhile, because the others resign at the same time.
    while !join::is_only_member(core).await
        && core.catalog.check_member(core.process()).is_ok()
        && core.ask_about_removal().await.is_none()
    {
        let is_last_voter = is_only_voter(core);
        if is_last_voter && let Err(denied) = resolve_learners(core).await {
            tracing::debug!(%denied, "cannot update the catalog's members yet");
        }
        match propose::forget(core, core.node(), false, Instant::now() + REQUEST_TIMEOUT).await {
            // The node was admitted but never registered, so no queue depends on it.
            Err(ProposeError::Refused(Refusal::Node(why))) if why == Refusal::NO_SUCH_NODE => break,
            Err(ProposeError::Refused(refusal)) => return Err(ResignError::Refused(refusal.to_string())),
            Err(ProposeError::Denied(why)) => {
                // The other nodes may still see the process that has just stopped. The last voter also waits for
                // those that are still leaving or joining.
                let grace = core.config.timing.detector() * if is_last_voter { 10 } else { 3 };
                if denied_since.get_or_insert_with(Instant::now).elapsed() >= grace {
                    return Err(ResignError::Refused(why));
                }
            }
            _ => {}
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

fn is_only_voter(core: &Core) -> bool {
    core.raft().is_some_and(|raft| raft.server_metrics().borrow().membership_config.voter_ids().eq([core.node().0]))
}

/// Does the controller's work on learners, because the last voter cannot leave them behind: promotes one that has just
/// joined, and removes those whose removal a former leader has left unfinished.
async fn resolve_learners(core: &Core) -> Result<(), Denied> {
    let Some(raft) = core.raft() else { return Ok(()) };
    // An outdated catalog could show the earlier removal of a node that has joined again.
    raft.ensure_linearizable().await.map_err(|error| Denied::Unavailable(error.to_string()))?;
    controller::adjust_voters(core).await?;
    let _guard = core.handles.lock_members().await;
    let membership = raft.server_metrics().borrow().membership_config.clone();
    let present: BTreeSet<NodeId> = join::cluster_processes(core).iter().map(|process| process.node).collect();
    let learners = membership.membership().learner_ids();
    let removed: BTreeSet<u64> =
        learners.filter(|id| core.catalog.is_forgotten(NodeId(*id)) && !present.contains(&NodeId(*id))).collect();
    if !removed.is_empty() {
        core.handles.change_members(ChangeMembers::RemoveNodes(removed), false).await?;
    }
    Ok(())
}
