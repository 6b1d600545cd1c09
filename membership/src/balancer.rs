//! The part of the controller that moves replicas and returns leaders. It runs on every node and acts only on the Raft
//! leader. It has a separate task, so that planning never delays an election.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::{Instant, timeout};
use warren_catalog::balance::{Balance, Conditions, Planner, Round, Scope, Weights, next_steps};
use warren_catalog::{Capability, Command, Node};
use warren_types::{NodeId, Process};

use crate::clock;
use crate::config::TICK;
use crate::core::Core;
use crate::health::alarms::GossipedAlarm;
use crate::raft::machine::Catalog;
use crate::raft_leader::Denied;
use crate::runtime::scan;

/// The interval between two passes while moves are active.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for a change of the catalog or of the Raft membership. The next pass retries.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// At most this many displaced leaders return per interval, so that few queues pause at a time.
const MAX_RETURNS: usize = 16;
const RETURN_INTERVAL: Duration = Duration::from_secs(1);

/// The observed liveness of the other nodes. Followers track it too, so that the timers survive a change
/// of the controller.
struct Observations {
    live: BTreeSet<Process>,
    /// When `live` last changed.
    stable_since: Instant,
    down_since: BTreeMap<NodeId, Instant>,
    /// Since when each live process has been undrained and without an alarm or a faulty connection.
    healthy_since: BTreeMap<Process, Instant>,
    /// When this node last looked for leaders to return.
    returned_at: Instant,
}

impl Observations {
    fn new() -> Self {
        Self {
            live: BTreeSet::new(),
            stable_since: Instant::now(),
            down_since: BTreeMap::new(),
            healthy_since: BTreeMap::new(),
            returned_at: Instant::now(),
        }
    }

    fn update(&mut self, core: &Core) -> Conditions {
        let mut conditions = conditions(core);
        if conditions.live != self.live {
            self.live.clone_from(&conditions.live);
            self.stable_since = Instant::now();
        }
        self.update_health(core, &conditions);
        let since = |node| (node, self.down_since.get(&node).copied().unwrap_or_else(Instant::now));
        let state = core.catalog.state();
        let down = state.nodes().filter(|node| !self.live.contains(&node.process)).map(|node| since(node.id()));
        self.down_since = down.collect();
        if self.down_since.len() * 2 >= state.nodes().len() && core.lease.end() < clock::now() {
            // This node may be the isolated one, so it cannot know how long the others have been down.
            self.down_since.values_mut().for_each(|since| *since = Instant::now());
        }
        conditions.down = self.down_since.iter().map(|(node, since)| (*node, millis(since.elapsed()))).collect();
        conditions.rebuild_after = core.config.balancing.rebuild_after.map(millis);
        conditions.stable_for = millis(self.stable_since.elapsed());
        conditions
    }

    fn update_health(&mut self, core: &Core, conditions: &Conditions) {
        let health = core.health.latest();
        let state = core.catalog.state();
        let is_healthy = |process: &&Process| {
            state.node(process.node).is_some_and(Node::is_willing)
                && !conditions.alarmed.contains(&process.node)
                && health.assessment.apart.iter().all(|(node, _)| *node != process.node)
        };
        let since =
            |process: &Process| (*process, self.healthy_since.get(process).copied().unwrap_or_else(Instant::now));
        self.healthy_since = conditions.live.iter().filter(is_healthy).map(since).collect();
    }

    /// The next handovers to nodes whose fault has been over for long enough. None start during a rolling restart.
    fn next_returns(&mut self, core: &Core) -> Option<Command> {
        let delay = core.config.balancing.return_leaders_after?;
        if self.stable_since.elapsed() < delay || self.returned_at.elapsed() < RETURN_INTERVAL {
            return None;
        }
        self.returned_at = Instant::now();
        let healthy = self.healthy_since.iter().filter(|(_, since)| since.elapsed() >= delay);
        let healthy = healthy.map(|(process, _)| *process).collect();
        let state = core.catalog.state();
        let command = scan(&state, |state| state.next_returns(&healthy, MAX_RETURNS))?;
        tracing::info!(displaced = state.displaced_leaders(), "returning leaders to nodes that have recovered");
        Some(command)
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Which nodes are alive, and which have a memory or disk alarm or are impaired.
pub(crate) fn conditions(core: &Core) -> Conditions {
    let roster = core.gossip().map(|gossip| gossip.roster().borrow().clone()).unwrap_or_default();
    let live: BTreeSet<Process> = core.liveness.live_list().into_iter().collect();
    let impaired = &core.health.latest().assessment.impaired;
    let alarmed = live.iter().filter(|process| {
        impaired.contains_key(process)
            || roster.get(process).is_some_and(|seen| seen.alarms.iter().any(GossipedAlarm::is_resource_alarm))
    });
    Conditions { alarmed: alarmed.map(|process| process.node).collect(), live, ..Conditions::default() }
}

/// The weights of the queues that the live nodes lead.
pub(crate) async fn weights(core: &Core) -> Weights {
    match core.gossip() {
        Some(gossip) => gossip.weights(&core.liveness.live_list()).await,
        None => Weights::default(),
    }
}

/// Runs the balancer until membership stops.
pub(crate) async fn run(core: Arc<Core>) {
    let mut seen = Observations::new();
    loop {
        let conditions = seen.update(&core);
        // A node that has just started may not have received gossip from the others yet.
        let is_informed = core.leading().is_some() && core.lifecycle.uptime() >= core.config.timing.detector();
        let mut is_busy = false;
        if is_informed && !core.lifecycle.is_stopping() && core.catalog.state().supports(Capability::ReplicaMoves) {
            if let Err(error) = act(&core, &conditions, &mut seen).await {
                tracing::debug!(%error, "cannot advance the moves of replicas yet");
            }
            is_busy = core.catalog.state().balancing().active().len() > 0;
        }
        let pause = if is_busy { tokio::time::sleep(BUSY_INTERVAL) } else { clock::tick(TICK) };
        pause.await;
    }
}

async fn act(core: &Core, conditions: &Conditions, seen: &mut Observations) -> Result<(), Denied> {
    let mut commands = scan(&core.catalog.state(), |state| next_steps(state, conditions));
    commands.extend(next_round(core, conditions).await.map(Command::Balance));
    commands.extend(automatic_start(core, conditions).await.map(Command::Balance));
    commands.extend(next_dismissal(core).map(Command::Balance));
    // A rebalance that starts in this pass has planned with the present leaders.
    if commands.is_empty() {
        commands.extend(seen.next_returns(core));
    }
    if !commands.is_empty() {
        log(&core.catalog, &commands);
        with_timeout(core.commit(commands)).await?;
    }
    with_timeout(remove_dismissed(core)).await
}

async fn with_timeout<T>(write: impl Future<Output = Result<T, Denied>>) -> Result<T, Denied> {
    timeout(WRITE_TIMEOUT, write).await.unwrap_or_else(|_| Err(Denied::Unavailable("timed out".to_owned())))
}

fn log(catalog: &Catalog, commands: &[Command]) {
    let state = catalog.state();
    let name = |node: NodeId| state.node(node).map(|node| node.name.as_str());
    for command in commands {
        match command {
            Command::Balance(Balance::SetLost { process, lost: true }) => {
                tracing::warn!(node = name(process.node), "node stays down; rebuilding its replicas on other nodes");
            }
            Command::Balance(Balance::Start { .. }) => tracing::info!("nodes have joined; starting a rebalance"),
            Command::Balance(Balance::Dismiss(node)) => {
                tracing::info!(node = name(*node), "decommissioned node has no replicas left; stopping it");
            }
            _ => {}
        }
    }
}

async fn plan(catalog: &Catalog, conditions: &Conditions, weights: &Weights, scope: Scope<'_>) -> Option<Round> {
    let planner = scan(&catalog.state(), |state| Planner::new(state, conditions, weights, scope));
    tokio::task::spawn_blocking(move || planner.plan().into()).await.ok()
}

/// Plans the next round of a rebalance once the moves of the current round have finished.
async fn next_round(core: &Core, conditions: &Conditions) -> Option<Balance> {
    let rebalance = core.catalog.state().balancing().awaits_round()?.clone();
    if scan(&core.catalog.state(), |state| conditions.expects_recovery(state)) {
        return None;
    }
    let scope = Scope {
        vhost: rebalance.vhost.as_deref(),
        automatic: rebalance.automatic,
        counts_only: true,
        leaders_only: false,
    };
    let round = plan(&core.catalog, conditions, &weights(core).await, scope).await?;
    Some(Balance::Continue { after: (rebalance.number, rebalance.rounds), round })
}

/// Rebalances after nodes have joined, once the cluster is stable and only if it is clearly uneven. The
/// rebalance then continues until the cluster is even, so a small change does not start another.
async fn automatic_start(core: &Core, conditions: &Conditions) -> Option<Balance> {
    let automatic =
        core.config.balancing.automatic.filter(|automatic| conditions.stable_for >= millis(automatic.delay))?;
    {
        let state = core.catalog.state();
        let balancing = state.balancing();
        let is_quiet = balancing.running().is_none()
            && balancing.decommissions().is_empty()
            && conditions.down.keys().all(|node| balancing.lost().contains(node));
        if !balancing.has_new_nodes() || !is_quiet {
            return None;
        }
    }
    let weights = weights(core).await;
    let imbalance = scan(&core.catalog.state(), |state| state.imbalance(&state.loads(&weights), &conditions.live));
    if imbalance.max() <= automatic.threshold {
        return Some(Balance::AcceptBalance);
    }
    let round = plan(&core.catalog, conditions, &weights, Scope { automatic: true, ..Scope::default() }).await?;
    Some(Balance::Start { vhost: None, bandwidth: None, automatic: true, time: clock::wall(), round })
}

/// Picks an evacuated node that can stop without endangering the catalog's majority. The controller first demotes the
/// node to a learner. It cannot demote itself, so its own node stops last.
fn next_dismissal(core: &Core) -> Option<Balance> {
    let voters = core.voters();
    let others_up =
        voters.iter().filter(|voter| **voter != core.node() && core.liveness.live_process(**voter).is_some());
    let has_majority_without_self = others_up.count() * 2 > voters.len();
    let state = core.catalog.state();
    let leaving = || state.balancing().decommissions().keys().copied();
    if leaving().any(|node| state.balancing().is_dismissed(node)) {
        return None;
    }
    let node = leaving()
        .filter(|node| state.is_evacuated(*node))
        .min_by_key(|node| (*node == core.node(), voters.contains(node)))?;
    let is_safe = if node == core.node() { has_majority_without_self } else { !voters.contains(&node) };
    is_safe.then_some(Balance::Dismiss(node))
}

/// Removes a dismissed node once it has stopped: from the catalog, then from Raft. Also completes a removal that a
/// controller failure interrupted between the two steps.
async fn remove_dismissed(core: &Core) -> Result<(), Denied> {
    let Some((raft, gossip)) = core.raft().zip(core.gossip()) else { return Ok(()) };
    let membership = raft.server_metrics().borrow().membership_config.clone();
    let roster = gossip.roster().borrow().clone();
    let is_gone = |node: &NodeId| !roster.keys().any(|process| process.node == *node);
    let stopped = {
        let state = core.catalog.state();
        let stopped = state.nodes().find(|node| state.balancing().is_dismissed(node.id()) && is_gone(&node.id()));
        stopped.map(|node| (node.id(), node.name.clone()))
    };
    let orphan =
        membership.nodes().map(|(id, _)| NodeId(*id)).find(|node| core.catalog.is_forgotten(*node) && is_gone(node));
    if let Some((node, name)) = stopped {
        if core.remove_node(node, false).await?.iter().all(Result::is_ok) {
            tracing::info!(node = name, "removed a decommissioned node from the cluster");
        }
    } else if let Some(node) = orphan
        && let Some(_guard) = core.handles.try_lock_members()
    {
        let change = match membership.voter_ids().any(|voter| voter == node.0) {
            true => ChangeMembers::RemoveVoters([node.0].into()),
            false => ChangeMembers::RemoveNodes([node.0].into()),
        };
        core.handles.change_members(change, false).await?;
    }
    Ok(())
}
