//! The controller (§6) runs on every node and acts only on the Raft leader. It turns liveness into elections, advances
//! reconfigurations, and maintains the number of Raft voters. [`decide`] is pure; this driver proposes the commands
//! that it returns, and calls it again after every change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use openraft::ChangeMembers;
use tokio::time::Instant;
use warren_catalog::Command;
use warren_catalog::controller::{View, decide};
use warren_catalog::health::{Assessment, Impairment};
use warren_types::{NodeId, Process, QueueId};

use crate::config::TICK;
use crate::core::Core;
use crate::health::{Observation, Presence};
use crate::raft::machine::Catalog;
use crate::raft_leader::Denied;
use crate::runtime::scan;
use crate::{clock, succession};

/// How long a pass waits for its proposal.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval after a pass that proposed commands, or while replicas are about to offer their logs.
const BUSY_INTERVAL: Duration = Duration::from_millis(30);
/// The pause after an attempt to give way to another catalog leader, in case it has failed.
const GIVE_WAY_INTERVAL: Duration = Duration::from_secs(10);
/// The number of entries by which a learner may lag and still be promoted.
const MAX_LEARNER_LAG: u64 = 64;

/// The driver's state for one term as the catalog leader.
struct LeaderState {
    term: u64,
    since: Instant,
    dropped: BTreeSet<Process>,
    /// Queues without a leader, and when this node first observed that.
    down: BTreeMap<QueueId, Instant>,
    /// Nodes that are slow, and when this node first observed that.
    slow: BTreeMap<NodeId, Instant>,
    /// Processes that gossip has lost, and when this node first observed that.
    lost: BTreeMap<Process, Instant>,
    /// The names of the dead nodes in the last log message.
    last_logged: String,
}

/// Runs the controller until membership stops.
pub(crate) async fn run(core: Arc<Core>) {
    let Some(raft) = core.raft() else { return };
    let mut metrics = raft.server_metrics();
    let mut changes = core.liveness.changes();
    let mut nodes = core.catalog.nodes();
    // Processes that this node has seen alive. Absence from gossip means death only for these: a node that has just
    // started may not have received gossip from the others yet.
    let mut seen_alive = BTreeSet::new();
    let mut leadership: Option<LeaderState> = None;
    let mut gives_way_from = Instant::now();
    loop {
        metrics.borrow_and_update();
        changes.borrow_and_update();
        nodes.borrow_and_update();
        seen_alive.extend(core.liveness.live_list());
        match (core.leading(), &mut leadership) {
            (None, _) => leadership = None,
            (Some(term), Some(held)) if held.term == term => {}
            (Some(term), _) => {
                tracing::info!(term, "this node is now the catalog leader");
                leadership = Some(LeaderState {
                    term,
                    since: Instant::now(),
                    dropped: BTreeSet::new(),
                    down: BTreeMap::new(),
                    slow: BTreeMap::new(),
                    lost: BTreeMap::new(),
                    last_logged: String::new(),
                });
            }
        }
        let may_give_way = leadership.is_some() && Instant::now() >= gives_way_from;
        if let Some(successor) = may_give_way.then(|| core.better_leader()).flatten() {
            let node = core.catalog.state().node(successor).map(|node| node.name.clone());
            tracing::info!(node, "giving the catalog's leadership to a healthier node");
            succession::give_way(&core, successor).await;
            gives_way_from = Instant::now() + GIVE_WAY_INTERVAL;
            continue;
        }
        let mut is_busy = false;
        if let Some(leadership) = &mut leadership {
            // Replicas are about to offer their logs (§6.3).
            is_busy = act(&core, leadership, &seen_alive).await
                || leadership.down.keys().any(|id| core.catalog.state().asks_for_offers(*id));
        }
        let pause = if is_busy { tokio::time::sleep(BUSY_INTERVAL) } else { clock::tick(TICK) };
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            changed = changes.changed() => if changed.is_err() { return },
            changed = nodes.changed() => if changed.is_err() { return },
            () = pause => {}
        }
    }
}

/// Proposes the necessary commands. Returns whether there were any.
async fn act(core: &Core, leadership: &mut LeaderState, seen_alive: &BTreeSet<Process>) -> bool {
    let view = build_view(core, leadership, seen_alive);
    let commands = scan(&core.catalog.state(), |state| decide(state, &view));
    let busy = !commands.is_empty();
    if !commands.is_empty() {
        let elected = commands.iter().find_map(|command| match command {
            Command::Elect { dead, .. } => Some(names(&core.catalog, dead)),
            _ => None,
        });
        warren_tasks::delays::point("controller-decision").await;
        // Does not wait for all lease holders to apply the commands, because a dead holder would delay the next pass.
        // That pass also repeats any decision that failed.
        match core.delays.timeout(PROPOSAL_TIMEOUT, core.commit(commands)).await {
            Ok(Ok(_)) => {
                leadership.dropped.extend(view.departed);
                if let Some(nodes) = elected {
                    if !nodes.is_empty() && nodes != leadership.last_logged {
                        tracing::info!(nodes, "nodes are down; electing new leaders for their queues");
                    }
                    leadership.last_logged = nodes;
                }
            }
            Ok(Err(Denied::NotLeader)) => return false,
            Ok(Err(error)) => tracing::warn!(%error, "the controller's proposal failed"),
            Err(_) => tracing::debug!("the controller's proposal timed out"),
        }
    }
    if let Err(error) = core.readmit().await.and(adjust_voters(core).await) {
        tracing::debug!(%error, "cannot update the catalog's members yet");
    }
    busy
}

fn names(catalog: &Catalog, processes: &[Process]) -> String {
    let state = catalog.state();
    processes.iter().map(|process| state.name_of(process.node)).collect::<Vec<_>>().join(", ")
}

fn build_view(core: &Core, leadership: &mut LeaderState, seen_alive: &BTreeSet<Process>) -> View {
    let confirmed_dead = core.liveness.confirmed_dead();
    let health = core.health.latest();
    // A verdict that cannot be committed now stays in the log, and would be committed when its nodes are back. It would
    // take them out of the in-sync sets although they have every message.
    let crashed = confirmed_dead.iter().filter(|it| core.catalog.state().is_registered(it)).map(|it| it.node).collect();
    let sees_majority = core.sees_majority_without(&crashed);
    let Assessment { mut impaired, apart, severed, .. } = health.assessment.clone();
    // The controller is not down, whatever it lacks.
    impaired.entry(core.process()).and_modify(|own| *own = Impairment::CutOff.min(*own));
    let is_down =
        |process: &Process| confirmed_dead.contains(process) || impaired.get(process) == Some(&Impairment::Down);
    let live: BTreeSet<Process> = core.liveness.live_list().into_iter().filter(|process| !is_down(process)).collect();
    let state = core.catalog.state();
    // If gossip shows no majority although this node leads one, the fault lies with gossip.
    let absent = state.nodes().map(|node| node.process).filter(|process| sees_majority && !live.contains(process));
    // One detector interval after this node's election, every absent process counts as dead (§6.1). Until then, only
    // those do that a majority found dead, or that this node saw alive and then lost.
    let settled = core.delays.has_passed(leadership.since + core.config.timing.detector());
    let dead: BTreeSet<Process> = absent
        .filter(|process| settled || is_down(process) || (seen_alive.contains(process) && core.liveness.lost(process)))
        .collect();
    let departed = departed(core, leadership, &dead, &health);
    leadership.down.retain(|id, _| state.queue(*id).is_some_and(|queue| queue.assignment.leader.is_none()));
    for id in state.down() {
        leadership.down.entry(id).or_insert_with(Instant::now);
    }
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let down = leadership.down.iter().map(|(id, since)| (*id, millis(since.elapsed()))).collect();
    let slow_since = |node| (node, leadership.slow.get(&node).copied().unwrap_or_else(Instant::now));
    leadership.slow = state.slow_nodes().map(slow_since).collect();
    let slow = leadership.slow.iter().map(|(node, since)| (*node, millis(since.elapsed()))).collect();
    let time = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, millis);
    let readable = core.gossip().map_or(0, |gossip| gossip.readable(state.nodes().map(|node| node.process)));
    View { live, dead, departed, down, time, readable, apart, severed, slow, impaired }
}

/// The dead processes whose queues are to be deleted now (§6.13). The evidence is that gossip, which any node relays, has
/// lost them, and that no live node gets an answer. Unless all find the port closed, that must last for a grace period.
fn departed(
    core: &Core,
    leadership: &mut LeaderState,
    dead: &BTreeSet<Process>,
    health: &Observation,
) -> BTreeSet<Process> {
    let lost = dead.iter().filter(|it| core.liveness.lost(it) && health.presence(it.node) != Presence::Answers);
    let since = |process: &Process| (*process, leadership.lost.get(process).copied().unwrap_or_else(Instant::now));
    leadership.lost = lost.map(since).collect();
    leadership.dropped.retain(|process| leadership.lost.contains_key(process));
    // A silent process closes its connections only after its lease has ended.
    let grace =
        core.config.timing.absence_grace + Duration::from_micros(core.catalog.lease_extension().borrow().awaited);
    let is_gone = |process: &Process, since: &Instant| {
        health.presence(process.node) == Presence::Closed || since.elapsed() >= grace
    };
    let gone = leadership.lost.iter().filter(|(process, since)| is_gone(process, since)).map(|(process, _)| *process);
    gone.filter(|process| !leadership.dropped.contains(process)).collect()
}

/// The target number of voters: all members of a cluster of up to three, otherwise the largest odd number up to five.
pub(crate) const fn voters_wanted(members: usize) -> usize {
    match members {
        0..=3 => members,
        4 => 3,
        _ => 5,
    }
}

/// Promotes one learner or demotes one voter if the number of voters differs from the target. A decommissioned node is
/// demoted when it has no replicas left.
pub(crate) async fn adjust_voters(core: &Core) -> Result<(), Denied> {
    let Some(raft) = core.raft() else { return Ok(()) };
    let Some(_guard) = core.handles.try_lock_members() else { return Ok(()) };
    // A change of voters has two steps (joint consensus). If the leader failed between them, every decision still needs
    // a majority of the former voters too.
    if raft.server_metrics().borrow().membership_config.membership().get_joint_config().len() > 1 {
        core.handles.change_members(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await?;
        tracing::info!("completed an interrupted change of the catalog's voters");
        return Ok(());
    }
    let (members, voters, last, changed, replication) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let members: Vec<u64> = membership.nodes().map(|(id, _)| *id).collect();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let changed = metrics.membership_config.log_id().map_or(0, |id| id.index);
        (members, voters, metrics.last_log_index.unwrap_or(0), changed, metrics.replication.clone())
    };
    let live = |id: u64| core.liveness.live_process(NodeId(id)).is_some();
    let (decommissioned, emptied): (BTreeSet<u64>, BTreeSet<u64>) = {
        let state = core.catalog.state();
        let nodes = state.balancing().decommissions().keys();
        let emptied = nodes.clone().filter(|node| state.is_evacuated(**node) || state.balancing().is_dismissed(**node));
        (nodes.map(|node| node.0).collect(), emptied.map(|node| node.0).collect())
    };
    let wanted = voters_wanted(members.iter().filter(|id| !emptied.contains(id)).count());
    let staying = voters.difference(&emptied).count();
    let mut learners: Vec<u64> =
        members.iter().copied().filter(|id| !voters.contains(id) && !emptied.contains(id) && live(*id)).collect();
    learners.sort_by_key(|id| decommissioned.contains(id));
    if staying < wanted && !learners.is_empty() {
        let caught_up = |id: &u64| {
            let matched = replication.as_ref().and_then(|all| all.get(id).copied().flatten());
            // A node votes only once it has the entry that admitted it.
            matched.is_some_and(|matched| matched.index + MAX_LEARNER_LAG >= last && matched.index >= changed)
        };
        if let Some(learner) = learners.into_iter().find(caught_up) {
            core.handles.change_members(ChangeMembers::AddVoterIds([learner].into()), true).await?;
            let node = core.catalog.state().name_of(NodeId(learner));
            tracing::info!(node, "promoted a node to catalog voter");
        }
        return Ok(());
    }
    let surplus =
        voters.iter().copied().filter(|id| *id != core.node().0 && (staying > wanted || emptied.contains(id)));
    let surplus = surplus.min_by_key(|id| (!emptied.contains(id), live(*id), !decommissioned.contains(id)));
    let keeps_majority = |gone: &u64| voters.iter().filter(|id| *id != gone && live(**id)).count() * 2 >= voters.len();
    if let Some(surplus) = surplus.filter(keeps_majority) {
        core.handles.change_members(ChangeMembers::RemoveVoters([surplus].into()), true).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_odd_beyond_three_and_at_most_five() {
        let wanted: Vec<usize> = (1..=8).map(voters_wanted).collect();
        assert_eq!(wanted, [1, 2, 3, 3, 5, 5, 5, 5]);
    }
}
