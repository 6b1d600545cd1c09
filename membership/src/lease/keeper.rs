//! This node's lease (§6.7). The node requests it at time t0, and the leader responds with a read index that a majority
//! confirmed after the request. The lease runs from t0, and is valid only once this node has applied the catalog
//! up to that index. This module also reports the node's applied index to the Raft leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use warren_peer::catalog::{AppliedReport, LeaseRequest};
use warren_types::lease;

use crate::clock;
use crate::core::Core;
use crate::raft_leader::Denied;
use crate::service::to_wire;

/// The retry delay after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A request times out after this many leases. A late response shows the delay, and an extension can make it useful.
const LEASES_PER_TIMEOUT: u32 = 3;

/// Renews the lease until it is released.
pub(crate) async fn keep(core: Arc<Core>) {
    let period = core.config.timing.renewal();
    let mut lease_released = core.lease.watch_release();
    loop {
        // All nodes renew at the same tick, so that their requests share a round.
        let next_tick = clock::shared_tick(period).deadline();
        // A request that takes longer than the period continues beside the next one.
        let renewal = timeout_at(next_tick, tokio::spawn(renew(core.clone())));
        let pause = async {
            match renewal.await {
                Ok(Ok(Err(error))) => {
                    tracing::debug!(%error, "no lease yet");
                    sleep(RETRY_DELAY).await;
                }
                _ => sleep_until(next_tick).await,
            }
        };
        tokio::select! {
            () = pause => {}
            _ = lease_released.wait_for(|lease_released| *lease_released) => return,
        }
    }
}

async fn renew(core: Arc<Core>) -> Result<(), Denied> {
    // A pause that has just ended must count as earlier than this renewal.
    core.delays.tick();
    let start = clock::now();
    let began = Instant::now();
    let response = core.delays.timeout(core.config.timing.lease * LEASES_PER_TIMEOUT, obtain(&core)).await;
    response.map_err(|_| Denied::Unavailable("no response".to_owned()))??;
    core.delays.renewed(began);
    core.lease.record_renewal(start);
    update_expiry(&core);
    Ok(())
}

/// Applies each new extension to the current lease. In a slow cluster, the next renewal may be seconds away.
pub(crate) async fn follow_extension(core: Arc<Core>) {
    let mut extension = core.catalog.lease_extension();
    while extension.changed().await.is_ok() {
        update_expiry(&core);
    }
}

fn update_expiry(core: &Core) {
    // Read first, so that the extension is not older than the read index of this lease.
    let Some(start) = core.lease.start() else { return };
    let extension = core.catalog.lease_extension().borrow().granted;
    let until = start.plus_micros(lease::usable(clock::micros(core.config.timing.lease) + extension));
    core.lease.extend_to(until);
}

/// Requests a lease from the leader, and waits until it is valid.
async fn obtain(core: &Core) -> Result<(), Denied> {
    let mut applied = core.catalog.applied();
    let index = *applied.borrow();
    let leader = core.leader().ok_or_else(|| Denied::Unavailable("no leader is known".to_owned()))?;
    let read_index = if leader == core.node() {
        core.grant(core.process(), index).await?
    } else {
        let mut client = core.peers.client(leader).map_err(|error| Denied::Unavailable(error.to_string()))?;
        let process = Some(to_wire(core.process(), Some(core.peers.header(leader))));
        client.lease(LeaseRequest { process, applied: index }).await?.into_inner().read_index
    };
    warren_tasks::delays::point("lease-grant").await;
    let reached = applied.wait_for(|applied| *applied >= read_index).await;
    reached.map(|_| ()).map_err(|_| crate::raft_leader::stopped())
}

/// Reports every advance of this node's applied index to the Raft leader, which acknowledges a change only when all
/// lease holders have applied it.
pub(crate) async fn report(core: Arc<Core>) {
    let Some(raft) = core.raft() else { return };
    let mut applied = core.catalog.applied();
    let mut metrics = raft.server_metrics();
    loop {
        let index = *applied.borrow_and_update();
        metrics.borrow_and_update();
        // The next report or renewal supersedes a lost report.
        if let Ok(Err(error)) = core.delays.timeout(core.config.timing.lease / 2, send_report(&core, index)).await {
            tracing::trace!(%error, "cannot report the applied index to the leader");
        }
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

async fn send_report(core: &Core, index: u64) -> Result<(), Denied> {
    let Some(leader) = core.leader() else { return Ok(()) };
    if leader == core.node() {
        return core.record_applied(core.process(), index);
    }
    let mut client = core.peers.client(leader).map_err(|error| Denied::Unavailable(error.to_string()))?;
    let process = Some(to_wire(core.process(), Some(core.peers.header(leader))));
    client.applied(AppliedReport { process, applied: index }).await?;
    Ok(())
}

/// Notifies the leader that this node no longer uses its lease.
pub(crate) async fn release(core: &Core) {
    let Some(leader) = core.leader() else { return };
    let request = async {
        if leader == core.node() {
            return core.record_released(core.process());
        }
        let mut client = core.peers.client(leader).map_err(|error| Denied::Unavailable(error.to_string()))?;
        client.release(to_wire(core.process(), Some(core.peers.header(leader)))).await?;
        Ok(())
    };
    if let Ok(Err(error)) = timeout(core.config.timing.lease, request).await {
        tracing::debug!(%error, "cannot release the lease; the leader will wait for it to expire");
    }
}
