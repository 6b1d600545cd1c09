//! Keeps the right links running on this node: those that the catalog asks for and that are
//! placed here, as long as the node has a lease. Reconciles whenever the catalog or the set of
//! live nodes changes.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};
use warren_broker::auth::Backends;
use warren_broker::shard::Shards;
use warren_broker::sites::is_drained;
use warren_membership::{Membership, clock};

use super::connector::Connector;
use super::link::{Demand, Ended, Link};
use super::plan::{Kind, LinkKey, LinkPlan, Origin};
use super::planner::{Cluster, Planner, removal};
use super::position::Bookmark;
use super::state::{Condition, LinkState, Snapshot};
use super::subscription::Subscription;
use super::{placement, retirement};

/// The minimum time between two passes, so that a busy catalog does not cause one for every change.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum time between two passes: nothing announces that a lease has expired.
const MAX_INTERVAL: Duration = Duration::from_millis(500);

/// The links of this node.
#[derive(Default)]
pub struct Links {
    running: Mutex<BTreeMap<LinkKey, Running>>,
}

struct Running {
    /// The plan without its subscription.
    plan: Arc<LinkPlan>,
    subscription: watch::Sender<Arc<Subscription>>,
    state: Arc<LinkState>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Links {
    /// All links that this node runs, and those that ended here.
    #[must_use]
    pub fn all(&self) -> Vec<(Arc<LinkPlan>, Snapshot)> {
        let running = self.running.lock();
        running.values().map(|link| (Arc::clone(&link.plan), link.state.snapshot())).collect()
    }

    /// Stops a link; the next pass starts it again. Returns false if the link does not run here.
    pub fn restart(&self, key: &LinkKey) -> bool {
        let running = self.running.lock();
        running.get(key).is_some_and(|link| {
            link.stop.cancel();
            true
        })
    }

    /// Stops links that are no longer wanted, starts new ones, and passes changed subscriptions to the others.
    fn reconcile(
        &self,
        wanted: BTreeMap<LinkKey, LinkPlan>,
        start: impl Fn(Arc<LinkPlan>, Subscription) -> Running,
        mut ended: impl FnMut(Arc<LinkPlan>),
    ) {
        let split = |(key, mut plan): (LinkKey, LinkPlan)| (key, (plan.take_subscription(), plan));
        let mut wanted: BTreeMap<_, _> = wanted.into_iter().map(split).collect();
        let mut running = self.running.lock();
        running.retain(|key, link| {
            match wanted.get(key).filter(|(_, plan)| *plan == *link.plan) {
                None => link.stop.cancel(),
                Some((subscription, _)) if **link.subscription.borrow() == *subscription => {}
                Some((subscription, _)) => _ = link.subscription.send_replace(Arc::new(subscription.clone())),
            }
            // A stopped link is started again only after its task has ended, so it never runs
            // twice.
            let gone = link.stop.is_cancelled() && link.task.is_finished();
            if gone {
                ended(Arc::clone(&link.plan));
            }
            !gone
        });
        wanted.retain(|key, _| !running.contains_key(key));
        for (key, (subscription, plan)) in wanted {
            running.insert(key, start(Arc::new(plan), subscription));
        }
    }

    /// Aborts the links that were cancelled and have not ended yet.
    fn abandon(&self) {
        for link in self.running.lock().values() {
            // A link that is done may still have to remove its parameter.
            if link.stop.is_cancelled() && link.state.snapshot().condition != Condition::Terminated {
                link.task.abort();
            }
        }
    }

    /// Stops all links and waits for them. Each ends within a bounded time.
    async fn stop(&self) {
        let all = std::mem::take(&mut *self.running.lock());
        for link in all.values() {
            link.stop.cancel();
        }
        for link in all.into_values() {
            // A link that failed has logged why.
            let _ = link.task.await;
        }
    }
}

/// Keeps the links that the catalog wants on this node running, until `stop`.
pub async fn supervise(
    links: Arc<Links>,
    membership: Membership,
    cluster: Cluster,
    backends: Option<Arc<Backends>>,
    connector: Connector,
    shards: Shards,
    stop: CancellationToken,
) {
    let mut planner = Planner::new(cluster.clone(), backends);
    let mut applied = membership.applied();
    let mut live = membership.live();
    let lease = membership.lease();
    let me = membership.process();
    let mut retiring = Vec::new();
    loop {
        let mut here = BTreeMap::new();
        // Without a lease the catalog may be stale, and other nodes may already run our links.
        let has_lease = lease.borrow().micros_since(clock::now()) > 0;
        if has_lease {
            let live = live.borrow_and_update().clone();
            applied.mark_unchanged();
            let catalog = membership.state();
            let plans = planner.plans(&catalog);
            let is_active = !warren_catalog::standby::is_passive(&catalog);
            for plan in plans {
                if is_active && placement::owner(plan, &catalog, live.iter()) == Some(me) {
                    here.insert(plan.key.clone(), plan.clone());
                }
            }
        } else {
            // These links were cancelled at the last pass. Without the cluster their requests
            // never complete, and the nodes that run them now need the messages that they hold.
            links.abandon();
        }
        links.reconcile(
            here,
            |plan, subscription| {
                start((plan, subscription), cluster.name.clone(), membership.clone(), connector.clone(), shards.clone())
            },
            |plan| retiring.extend(retirement::is_needed(&plan).then_some(Retiring { plan, task: None })),
        );
        // Only current plans show that a link was removed, and did not just move to another node.
        if has_lease {
            retiring.retain_mut(|link| link.proceed(&planner, &connector));
        } else {
            retiring.iter_mut().for_each(|link| link.task = None);
        }
        let pause = tokio::time::sleep(MIN_INTERVAL);
        tokio::select! {
            () = stop.cancelled() => break,
            _ = applied.changed() => {}
            _ = live.changed() => {}
            () = clock::tick(MAX_INTERVAL) => {}
        }
        if stop.run_until_cancelled(pause).await.is_none() {
            break;
        }
    }
    links.stop().await;
}

fn start(
    (plan, subscription): (Arc<LinkPlan>, Subscription),
    cluster: String,
    membership: Membership,
    connector: Connector,
    shards: Shards,
) -> Running {
    let connector = connector.acting_as(plan.authority.principal());
    let state = Arc::new(LinkState::default());
    let stop = CancellationToken::new();
    let (subscription, wanted) = watch::channel(Arc::new(subscription));
    let task = {
        let plan = Arc::clone(&plan);
        let state = Arc::clone(&state);
        let stop = stop.clone();
        warren_tasks::spawn("link", async move {
            let demand = Consumers { plan: &plan, membership: &membership, shards };
            let moves = matches!(plan.key.kind, Kind::QueueFederation | Kind::SiteQueue);
            let demand = moves.then_some(&demand as &dyn Demand);
            let bookmark = Bookmark::of(&plan, &membership);
            let link = Link {
                plan: &plan,
                connector: &connector,
                state: &state,
                stop: &stop,
                demand,
                subscription: Some(&wanted),
                bookmark: bookmark.as_ref(),
            };
            let ended = match &bookmark {
                None => link.run().await,
                Some(bookmark) => {
                    let ended = tokio::select! {
                        ended = link.run() => ended,
                        never = bookmark.follow(&state, &stop) => match never {},
                    };
                    bookmark.finish(&state).await;
                    ended
                }
            };
            info!(link = %plan.key, ?ended, moved = state.total(), "link stopped");
            if ended == Ended::Done && plan.origin == Origin::Parameter {
                forget(&plan, &cluster, &membership).await;
            }
        })
    };
    Running { plan, subscription, state, stop, task }
}

/// The consumers of a federated queue, as seen by the node that leads it.
struct Consumers<'a> {
    plan: &'a LinkPlan,
    membership: &'a Membership,
    shards: Shards,
}

impl Demand for Consumers<'_> {
    fn wanted(&self, all: bool) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        let key = &self.plan.key;
        let catalog = self.membership.state();
        let queue = catalog.queue_named(&key.vhost, &key.name).map(|(queue, _)| queue);
        // A site that is drained itself accepts no messages.
        let drained = key.kind == Kind::SiteQueue && is_drained(&catalog, &key.vhost);
        drop(catalog);
        Box::pin(async move {
            let Some(queue) = queue.ok().filter(|_| !drained) else { return false };
            self.shards.status(queue).await.is_some_and(|status| status.leading && (status.wanting || all))
        })
    }
}

/// A removed link that still has to fetch its last messages.
struct Retiring {
    plan: Arc<LinkPlan>,
    /// The task, and the links that it knows to share its buffer.
    task: Option<(Vec<LinkKey>, AbortOnDropHandle<()>)>,
}

impl Retiring {
    /// Starts the task, or starts it again with the current plans. Returns false once the link is retired or defined again.
    fn proceed(&mut self, planner: &Planner, connector: &Connector) -> bool {
        let successors = || planner.last_plans().iter().filter(|other| retirement::may_share_buffer(&self.plan, other));
        let keys: Vec<LinkKey> = successors().map(|plan| plan.key.clone()).collect();
        if !planner.is_removed(&self.plan.key) {
            return false;
        }
        match &self.task {
            Some((known, task)) if *known == keys => return !task.is_finished(),
            _ => {}
        }
        let retire = retirement::retire(Arc::clone(&self.plan), successors().cloned().collect(), connector.clone());
        self.task = Some((keys, AbortOnDropHandle::new(warren_tasks::spawn("link", retire))));
        true
    }
}

/// Removes the parameter of a shovel that is done, unless it defines another shovel by now.
async fn forget(plan: &LinkPlan, cluster: &str, membership: &Membership) {
    let Some(command) = removal(plan, cluster, &membership.state()) else { return };
    if let Err(error) = membership.propose(command).await {
        warn!(%error, "cannot remove a completed shovel");
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::shovel;

    fn hanging(plan: Arc<LinkPlan>, subscription: Subscription) -> Running {
        let subscription = watch::Sender::new(Arc::new(subscription));
        let state = Arc::default();
        let stop = CancellationToken::new();
        Running { plan, subscription, state, stop, task: tokio::spawn(std::future::pending()) }
    }

    /// This happens on a node that is cut off from its cluster.
    #[tokio::test]
    async fn a_hanging_link_is_aborted_after_it_was_cancelled() {
        let definition = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://far", "dest-queue": "b"});
        let definition = serde_json::from_value(definition).unwrap();
        let plan = shovel::plan("c", "/", "s", Origin::Parameter, definition).unwrap();
        let links = Links::default();
        let wants = |wanted| links.reconcile(wanted, hanging, |_| ());
        let wanted = BTreeMap::from([(plan.key.clone(), plan)]);
        wants(wanted.clone());
        links.abandon();
        tokio::task::yield_now().await;
        wants(wanted);
        wants(BTreeMap::new());
        tokio::task::yield_now().await;
        wants(BTreeMap::new());
        assert_eq!(links.all().len(), 1, "a link that was just cancelled gets time to stop");
        links.abandon();
        let gone = async {
            while !links.all().is_empty() {
                tokio::task::yield_now().await;
                wants(BTreeMap::new());
            }
        };
        tokio::time::timeout(Duration::from_secs(10), gone).await.unwrap();
    }
}
