//! Keeps a coordinator running for each queue for prepared messages that this node leads, as long
//! as the node has a lease. Every node decides from the same catalog, so each queue has one. While
//! nodes learn of a change at different times, the queue's exclusive consumer keeps a second one
//! out.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use warren_broker::catalog::staging;
use warren_catalog::State;
use warren_links::Connector;
use warren_membership::{Membership, clock};
use warren_replication::types::Process;

use super::coordinator::{self, IsBlocked, Plan};

/// The least time between two looks, so that a busy catalog does not cause one for every change.
const PAUSE: Duration = Duration::from_millis(100);
/// The maximum time between two passes: nothing announces that a lease has expired.
const MAX_INTERVAL: Duration = Duration::from_millis(500);

struct Running {
    plan: Plan,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// Keeps the coordinators that the catalog wants on this node running, until `stop`.
pub async fn supervise(membership: Membership, connector: Connector, is_blocked: IsBlocked, stop: CancellationToken) {
    let mut running: Vec<Running> = Vec::new();
    let (mut applied, lease, me) = (membership.applied(), membership.lease(), membership.process());
    while !stop.is_cancelled() {
        applied.mark_unchanged();
        // Without a lease another node may lead our queues already.
        let has_lease = lease.borrow().micros_since(clock::now()) > 0;
        let mut wanted = if has_lease { wanted(&membership.state(), me) } else { BTreeMap::new() };
        running.retain(|one| {
            if wanted.get(&one.plan.key()) != Some(&one.plan) {
                one.stop.cancel();
            }
            // One that was stopped is started again only after it has ended.
            !one.task.is_finished()
        });
        for one in &running {
            wanted.remove(&one.plan.key());
        }
        running.extend(wanted.into_values().map(|plan| {
            let stop = CancellationToken::new();
            let task =
                coordinator::run(plan.clone(), membership.clone(), connector.clone(), is_blocked.clone(), stop.clone());
            Running { plan, stop, task: tokio::spawn(task) }
        }));
        let pause = tokio::time::sleep(PAUSE);
        tokio::select! {
            () = stop.cancelled() => break,
            _ = applied.changed() => {}
            () = clock::tick(MAX_INTERVAL) => {}
        }
        if stop.run_until_cancelled(pause).await.is_none() {
            break;
        }
    }
    running.iter().for_each(|one| one.stop.cancel());
    for one in running {
        // Each ends within a bounded time.
        let _ = one.task.await;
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
