//! Runs a coordinator for each staging queue that this node leads, while the node holds a lease. Nodes apply catalog
//! changes at different times, so the coordinator's exclusive consumer prevents a second one.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use warren_broker::catalog::staging;
use warren_catalog::State;
use warren_links::Connector;
use warren_membership::{Membership, clock};
use warren_memory::Pool;
use warren_types::Process;

use super::coordinator::{self, IsBlocked, Plan};
use super::memory::Share;

/// The minimum time between two passes, so that a busy catalog does not cause a pass per change.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum time between two passes: nothing announces that a lease has expired.
const MAX_INTERVAL: Duration = Duration::from_millis(500);

struct Running {
    plan: Plan,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// Starts and stops this node's coordinators as the catalog changes, until `stop`.
pub async fn supervise(
    membership: Membership,
    connector: Connector,
    pool: Pool,
    is_blocked: IsBlocked,
    stop: CancellationToken,
) {
    let memory = Share::new(&pool);
    let mut running: Vec<Running> = Vec::new();
    let mut applied = membership.applied();
    let lease = membership.lease();
    let me = membership.process();
    while !stop.is_cancelled() {
        applied.mark_unchanged();
        // Without a lease another node may lead our queues already.
        let has_lease = lease.borrow().micros_since(clock::now()) > 0;
        let mut wanted = if has_lease { wanted(&membership.state(), me) } else { BTreeMap::new() };
        running.retain(|entry| {
            if wanted.get(&entry.plan.key()) != Some(&entry.plan) {
                entry.stop.cancel();
            }
            // A stopped coordinator is restarted only after its task has finished.
            !entry.task.is_finished()
        });
        for entry in &running {
            wanted.remove(&entry.plan.key());
        }
        running.extend(wanted.into_values().map(|plan| {
            let stop = CancellationToken::new();
            let task = coordinator::run(
                plan.clone(),
                membership.clone(),
                connector.clone(),
                memory.sibling(),
                is_blocked.clone(),
                stop.clone(),
            );
            Running { plan, stop, task: warren_tasks::spawn("prepared-coordinator", task) }
        }));
        let pause = tokio::time::sleep(MIN_INTERVAL);
        tokio::select! {
            () = stop.cancelled() => break,
            _ = applied.changed() => {}
            () = clock::tick(MAX_INTERVAL) => {}
        }
        if stop.run_until_cancelled(pause).await.is_none() {
            break;
        }
    }
    running.iter().for_each(|entry| entry.stop.cancel());
    for entry in running {
        // The drain timeout bounds this wait.
        let _ = entry.task.await;
    }
}

/// The plans of the queues that this process leads.
fn wanted(catalog: &State, me: Process) -> BTreeMap<(String, String), Plan> {
    let policies = catalog.policies();
    if policies.iter().all(|policy| policy.prepared.is_none()) || warren_catalog::standby::is_passive(catalog) {
        return BTreeMap::new();
    }
    let led = catalog
        .queues()
        .filter(|(id, queue)| queue.assignment.leader == Some(me) && catalog.partitioning(*id).count() == 1);
    led.filter_map(|(_, queue)| {
        let settings = staging::settings(catalog, queue)?.clone();
        let plan = Plan { vhost: queue.vhost.clone(), queue: queue.name.clone(), settings };
        Some((plan.key(), plan))
    })
    .collect()
}
