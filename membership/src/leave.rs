//! Graceful shutdown (§6.5): a process hands over the queues that it leads, leaves the in-sync sets, hands over the
//! catalog's leadership, and then stops.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use warren_catalog::{Command, Led};
use warren_types::Process;

use crate::core::Core;
use crate::lease::keeper;
use crate::watermarks::Watermarks;
use crate::{propose, rollback, succession};

/// The timeout for a catalog write during shutdown.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of handovers in one batch.
const MAX_HANDOVERS: usize = 512;
/// The interval between log messages about the remaining queues.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Hands over the queues that this process leads, and waits until other nodes lead them. Waits up to `wait` for queues
/// whose mirrors must catch up first, and not at all for queues that no other node can lead. Returns the counts of the
/// remaining queues.
pub(crate) async fn stop_leading(core: &Core, wait: Duration) -> Led {
    let deadline = Instant::now() + wait;
    if core.liveness.live_list().len() > 1 {
        let announced = propose::propose_with_retries(
            core,
            vec![Command::Stop { process: core.process() }],
            Instant::now() + WRITE_TIMEOUT,
        )
        .await;
        if let Err(error) = announced {
            tracing::warn!(%error, "cannot announce the shutdown; queues fail over after this node stops");
            return Led::default();
        }
    }
    let mut applied = core.catalog.applied();
    let mut live = core.liveness.live();
    let mut logged_at = Instant::now();
    loop {
        applied.borrow_and_update();
        let left = {
            let live = live.borrow_and_update().clone();
            core.catalog.state().led_of(core.node(), &live)
        };
        if left.movable + left.waiting == 0 || Instant::now() >= deadline {
            return left;
        }
        if logged_at.elapsed() >= LOG_INTERVAL {
            logged_at = Instant::now();
            tracing::info!(left.movable, left.waiting, "waiting for other nodes to take over queues");
        }
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return left },
            changed = live.changed() => if changed.is_err() { return left },
            () = tokio::time::sleep(LOG_INTERVAL) => {}
            () = tokio::time::sleep_until(deadline) => {}
        }
    }
}

/// Leaves the in-sync sets of queues that other nodes lead, so that their leaders do not wait for this process after it
/// exits.
pub(crate) async fn depart(core: &Core) {
    if core.liveness.live_list().len() > 1 {
        let departed = propose::propose_with_retries(
            core,
            vec![Command::Depart { process: core.process() }],
            Instant::now() + WRITE_TIMEOUT,
        );
        if let Err(error) = departed.await {
            tracing::warn!(%error, "cannot announce this node's departure; the other nodes will detect it");
        }
    }
}

/// Hands over the remaining queues and announces the shutdown. If the lease was given up earlier, the shards have
/// observed that by now. In that case the Raft leader is notified, so that no catalog change waits for this node
/// (§6.7).
pub(crate) async fn shut_down(core: &Core) {
    core.lifecycle.begin_stopping();
    let released = !core.lease.give_up();
    // This comes first, because a new leader does not know which leases were released to its predecessor.
    succession::step_down(core).await;
    if released {
        keeper::release(core).await;
    }
    hand_over(core).await;
    if let Some(gossip) = core.gossip() {
        rollback::store_watermarks(core, gossip, &Watermarks::default()).await;
        gossip.update_record(|record| record.leaving = true).await;
    }
    if let Some(raft) = core.raft() {
        // The log is already durable. Stopping Raft now lets the other nodes' Raft leases expire while they learn that
        // this node is leaving.
        let _ = raft.shutdown().await;
    }
    // The announcement spreads in the next gossip round.
    tokio::time::sleep(core.config.timing.gossip).await;
}

/// Hands every queue that this process still leads to an in-sync mirror, if there is one. The successors wait for this
/// node's lease as usual (§6.7), because only the shard knows whether a predecessor's lease may still be valid.
async fn hand_over(core: &Core) {
    let deadline = Instant::now() + WRITE_TIMEOUT;
    let live: BTreeSet<Process> = core.liveness.live_list().into_iter().filter(|p| *p != core.process()).collect();
    let commands: Vec<Command> = {
        let state = core.catalog.state();
        let led = state
            .queues()
            .filter(|(_, queue)| queue.assignment.leader == Some(core.process()) && queue.assignment.isr.len() > 1);
        led.map(|(id, queue)| Command::Handover {
            queue: id,
            epoch: queue.assignment.epoch,
            version: queue.assignment.version,
            to: None,
            live: live.iter().copied().collect(),
            released: false,
        })
        .collect()
    };
    let all = commands.len();
    let mut handed = 0;
    for batch in commands.chunks(MAX_HANDOVERS) {
        match propose::propose_with_retries(core, batch.to_vec(), deadline).await {
            Ok(answered) => handed += answered.outcomes.iter().filter(|outcome| outcome.is_ok()).count(),
            Err(error) => {
                tracing::warn!(%error, "cannot transfer leadership; queues fail over after this node stops");
                break;
            }
        }
    }
    if all > 0 {
        tracing::info!(handed, all, "transferred leadership of the remaining queues");
    }
}
