//! The controller (§6) runs on every node and acts only on the Raft leader. It turns liveness into
//! elections, advances reconfigurations, and keeps the right number of Raft voters. [`decide`] is
//! pure; the driver proposes what it returns and looks again whenever something changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use openraft::ChangeMembers;
use tokio::time::Instant;
use warren_catalog::Command;
use warren_catalog::controller::{View, decide};
use warren_replication::types::{NodeId, Process, QueueId};

use crate::core::Core;
use crate::gossip::Gossip;
use crate::raft_leader::Denied;

/// How often the controller looks without being notified. It waits four times as long for a
/// proposal.
const ROUND: Duration = Duration::from_millis(250);
/// How soon the controller looks again after it had something to do, or while it waits for replicas
/// to offer their logs.
const AGAIN: Duration = Duration::from_millis(30);
/// Two live nodes that have had no link for this long count as apart.
const APART: Duration = Duration::from_secs(2);
/// A learner that lacks fewer entries than this may vote.
const CAUGHT_UP: u64 = 64;

/// What the driver remembers while this node leads the catalog.
struct Tenure {
    term: u64,
    since: Instant,
    dropped: BTreeSet<Process>,
    /// Queues without a leader, and when this node first saw them so.
    down: BTreeMap<QueueId, Instant>,
    /// Pairs of live nodes without a link, and when this node first saw them so.
    apart: BTreeMap<(NodeId, NodeId), Instant>,
    /// The dead nodes that were last named in the log.
    told: String,
}

/// Runs the controller for as long as membership runs.
pub(crate) async fn run(core: Arc<Core>) {
    let Some(raft) = core.raft() else { return };
    let mut metrics = raft.server_metrics();
    let mut verdicts = core.liveness.verdicts();
    let mut nodes = core.catalog.nodes();
    // Processes that this node has seen alive. Only if one of these is missing does that mean that it is
    // dead: this node may have just started and not heard the others yet.
    let mut witnessed = BTreeSet::new();
    let mut tenure: Option<Tenure> = None;
    loop {
        metrics.borrow_and_update();
        verdicts.borrow_and_update();
        nodes.borrow_and_update();
        witnessed.extend(core.liveness.live_list());
        match (core.leading(), &mut tenure) {
            (None, _) => tenure = None,
            (Some(term), Some(held)) if held.term == term => {}
            (Some(term), _) => {
                tracing::info!(term, "this node is now the catalog leader");
                tenure = Some(Tenure {
                    term,
                    since: Instant::now(),
                    dropped: BTreeSet::new(),
                    down: BTreeMap::new(),
                    apart: BTreeMap::new(),
                    told: String::new(),
                });
            }
        }
        let mut round = ROUND;
        if let Some(tenure) = &mut tenure {
            let busy = act(&core, tenure, &witnessed).await;
            // Replicas are about to offer their logs (§6.3).
            if busy || tenure.down.keys().any(|id| core.catalog.state().asks_for_offers(*id)) {
                round = AGAIN;
            }
        }
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            changed = verdicts.changed() => if changed.is_err() { return },
            changed = nodes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(round) => {}
        }
    }
}

/// Proposes what has to be done. True if there was anything.
async fn act(core: &Core, tenure: &mut Tenure, witnessed: &BTreeSet<Process>) -> bool {
    let view = look(core, tenure, witnessed);
    let commands = decide(&core.catalog.state(), &view);
    let busy = !commands.is_empty();
    if !commands.is_empty() {
        let elected = commands.iter().find_map(|command| match command {
            Command::Elect { dead, .. } => Some(names(core, dead)),
            _ => None,
        });
        // This does not wait until all lease holders have applied the commands: a dead one would delay the
        // next round. Whatever failed is decided again then.
        match tokio::time::timeout(ROUND * 4, core.commit(commands)).await {
            Ok(Ok(_)) => {
                tenure.dropped.extend(view.departed);
                if let Some(nodes) = elected {
                    if !nodes.is_empty() && nodes != tenure.told {
                        tracing::info!(nodes, "nodes are down; electing new leaders for their queues");
                    }
                    tenure.told = nodes;
                }
            }
            Ok(Err(Denied::NotLeader)) => return false,
            Ok(Err(error)) => tracing::warn!(%error, "the controller's proposal failed"),
            Err(_) => tracing::debug!("the controller's proposal timed out"),
        }
    }
    if let Err(error) = core.readmit().await.and(keep_voters(core).await) {
        tracing::debug!(%error, "cannot update the catalog's members yet");
    }
    busy
}

fn names(core: &Core, processes: &[Process]) -> String {
    let state = core.catalog.state();
    let name =
        |process: &Process| state.node(process.node).map_or_else(|| process.node.to_string(), |node| node.name.clone());
    processes.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn look(core: &Core, tenure: &mut Tenure, witnessed: &BTreeSet<Process>) -> View {
    let convicted = core.liveness.convicted();
    let live: BTreeSet<Process> =
        core.liveness.live_list().into_iter().filter(|process| !convicted.contains(process)).collect();
    let apart = apart(core, tenure, &live);
    let state = core.catalog.state();
    let absent = state.nodes().map(|node| node.process).filter(|process| !live.contains(process));
    // One detector interval after this node's election, every process that it does not hear is dead (§6.1).
    // Until then, only those that it has heard before and then lost.
    let settled = tenure.since.elapsed() >= core.config.timing.detector();
    let dead: BTreeSet<Process> = absent
        .filter(|process| {
            settled || convicted.contains(process) || (witnessed.contains(process) && core.liveness.lost(process))
        })
        .collect();
    let departed = dead
        .iter()
        .filter(|process| core.liveness.lost(process) && !tenure.dropped.contains(process))
        .copied()
        .collect();
    tenure.down.retain(|id, _| state.queue(*id).is_some_and(|queue| queue.assignment.leader.is_none()));
    for id in state.down() {
        tenure.down.entry(id).or_insert_with(Instant::now);
    }
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let down = tenure.down.iter().map(|(id, since)| (*id, millis(since.elapsed()))).collect();
    let time = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, millis);
    let readable = core.gossip().map_or(0, |gossip| gossip.readable(state.nodes().map(|node| node.process)));
    View { live, dead, departed, down, time, readable, apart }
}

/// Pairs of live nodes that have had no link for a while, by what either of them says.
fn apart(core: &Core, tenure: &mut Tenure, live: &BTreeSet<Process>) -> BTreeSet<(NodeId, NodeId)> {
    let roster = core.gossip().map(Gossip::roster).map(|roster| roster.borrow().clone()).unwrap_or_default();
    let linked = |a: &Process, b: &Process| roster.get(a).is_none_or(|seen| seen.links.contains(&b.node));
    let pairs = live.iter().flat_map(|a| live.iter().map(move |b| (a, b))).filter(|(a, b)| a.node != b.node);
    let now: BTreeSet<(NodeId, NodeId)> =
        pairs.filter(|(a, b)| !linked(a, b) || !linked(b, a)).map(|(a, b)| (a.node, b.node)).collect();
    tenure.apart.retain(|pair, _| now.contains(pair));
    for pair in now {
        tenure.apart.entry(pair).or_insert_with(Instant::now);
    }
    tenure.apart.iter().filter(|(_, since)| since.elapsed() >= APART).map(|(pair, _)| *pair).collect()
}

/// How many members of a cluster should vote: all of up to three, otherwise the largest odd number
/// up to five.
pub(crate) const fn voters_wanted(members: usize) -> usize {
    match members {
        0..=3 => members,
        4 => 3,
        _ => 5,
    }
}

/// Makes one learner a voter, or one voter a learner, if there are too few or too many. A decommissioned
/// node loses its vote when it has no replicas left.
async fn keep_voters(core: &Core) -> Result<(), Denied> {
    let Some(raft) = core.raft() else { return Ok(()) };
    let Ok(_one_at_a_time) = core.belonging.try_lock() else { return Ok(()) };
    // A change of the voters has two steps. If its leader failed between them, every decision still needs a majority of
    // the former voters too.
    if raft.server_metrics().borrow().membership_config.membership().get_joint_config().len() > 1 {
        raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await?;
        tracing::info!("completed an interrupted change of the catalog's voters");
        return Ok(());
    }
    let (members, voters, last, replication) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let members: Vec<u64> = membership.nodes().map(|(id, _)| *id).collect();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        (members, voters, metrics.last_log_index.unwrap_or(0), metrics.replication.clone())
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
            matched.is_some_and(|matched| matched.index + CAUGHT_UP >= last)
        };
        if let Some(learner) = learners.into_iter().find(caught_up) {
            raft.change_membership(ChangeMembers::AddVoterIds([learner].into()), true).await?;
            tracing::info!(node = %NodeId(learner), "promoted a node to catalog voter");
        }
        return Ok(());
    }
    let surplus =
        voters.iter().copied().filter(|id| *id != core.node().0 && (staying > wanted || emptied.contains(id)));
    let surplus = surplus.min_by_key(|id| (!emptied.contains(id), live(*id), !decommissioned.contains(id)));
    let keeps_majority = |gone: &u64| voters.iter().filter(|id| *id != gone && live(**id)).count() * 2 >= voters.len();
    if let Some(surplus) = surplus.filter(keeps_majority) {
        raft.change_membership(ChangeMembers::RemoveVoters([surplus].into()), true).await?;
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
