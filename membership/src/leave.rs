//! How a process leaves its cluster (§6.5): it hands over what it leads, then leaves the in-sync
//! sets, then ends.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use warren_catalog::{Command, Led};
use warren_replication::types::Process;

use crate::core::Core;
use crate::lease::keeper;
use crate::watermarks::Watermarks;
use crate::{propose, rollback};

/// How long a stopping node tries to write to the catalog.
const WORD: Duration = Duration::from_secs(2);
/// The most handovers in one batch.
const HANDOVERS: usize = 512;
/// How often the log says what this node still waits for.
const SAY: Duration = Duration::from_secs(1);

/// Hands what this process leads to other nodes, and waits until they lead it: up to `wait` for
/// queues whose other replicas have to catch up first, and not at all for queues that no other node
/// could lead. Returns what is left.
pub(crate) async fn stop_leading(core: &Core, wait: Duration) -> Led {
    let deadline = Instant::now() + wait;
    if core.liveness.live_list().len() > 1 {
        let told = propose::persist(core, vec![Command::Stop { process: core.process }], Instant::now() + WORD).await;
        if let Err(error) = told {
            tracing::warn!(%error, "cannot announce the shutdown; queues fail over after this node stops");
            return Led::default();
        }
    }
    let mut applied = core.catalog.applied();
    let mut live = core.liveness.live();
    let mut said = Instant::now();
    loop {
        applied.borrow_and_update();
        let left = {
            let live = live.borrow_and_update().clone();
            core.catalog.state().led_of(core.node(), &live)
        };
        if left.movable + left.waiting == 0 || Instant::now() >= deadline {
            return left;
        }
        if said.elapsed() >= SAY {
            said = Instant::now();
            tracing::info!(left.movable, left.waiting, "waiting for other nodes to take over queues");
        }
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return left },
            changed = live.changed() => if changed.is_err() { return left },
            () = tokio::time::sleep(SAY) => {}
            () = tokio::time::sleep_until(deadline) => {}
        }
    }
}

/// Leaves the in-sync sets of queues that others lead, so that they do not wait for this process
/// when it is gone.
pub(crate) async fn depart(core: &Core) {
    if core.liveness.live_list().len() > 1 {
        let departed = propose::persist(core, vec![Command::Depart { process: core.process }], Instant::now() + WORD);
        if let Err(error) = departed.await {
            tracing::warn!(%error, "cannot announce this node's departure; the other nodes will detect it");
        }
    }
}

/// Hands over what is left and tells the other nodes that this one ends. If the lease was given up
/// before, the shards have seen that by now. Then the leader is notified, so that no change of the
/// catalog waits for this node (§6.7).
pub(crate) async fn farewell(core: &Core) {
    core.stopping.send_replace(true);
    let released = !keeper::give_up(core);
    if released {
        keeper::release(core).await;
    }
    hand_over(core).await;
    if let Some(gossip) = core.gossip() {
        rollback::remember(core, gossip, &Watermarks::default()).await;
        gossip.amend(|record| record.leaving = true).await;
    }
    if let Some(raft) = core.raft() {
        // The log is on disk already. This ends Raft in order, and lets the Raft lease of the others expire
        // while they learn that this node leaves.
        let _ = raft.shutdown().await;
    }
    // The others learn of it in the next round of gossip.
    tokio::time::sleep(core.config.timing.gossip).await;
}

/// Hands every queue that this process still leads to an in-sync mirror, if there is one. The
/// successors wait for this node's lease as usual (§6.7): only the shard would know whether a lease
/// from before its own may still run.
async fn hand_over(core: &Core) {
    let deadline = Instant::now() + WORD;
    let live: BTreeSet<Process> = core.liveness.live_list().into_iter().filter(|p| *p != core.process).collect();
    let commands: Vec<Command> = {
        let state = core.catalog.state();
        let led = state
            .queues()
            .filter(|(_, queue)| queue.assignment.leader == Some(core.process) && queue.assignment.isr.len() > 1);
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
    for batch in commands.chunks(HANDOVERS) {
        match propose::persist(core, batch.to_vec(), deadline).await {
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
