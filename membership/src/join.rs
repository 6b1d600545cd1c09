//! Joining a cluster. A process forms a cluster, joins an existing one, or rejoins the one that it belongs to. Then it
//! registers its boot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, RaftMetrics};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use warren_catalog::{Addresses, Command, Refusal};
use warren_peer::catalog::{JoinReply, JoinRequest};
use warren_store::ClusterId;
use warren_types::{Damage, Process, QueueId};

use crate::MembershipError;
use crate::cluster_time;
use crate::controller::voters_wanted;
use crate::core::Core;
use crate::form;
use crate::gossip::{Announcement, Roster};
use crate::handles::Handles;
use crate::propose::{ProposeError, REQUEST_TIMEOUT, propose_with_retries};
use crate::raft::admission;
use crate::raft::log::Log;
use crate::raft_leader::Denied;
use crate::rollback;
use crate::service::to_wire;
use crate::waiting::without_majority;

/// The longest interval between two attempts to form or join a cluster.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The number of gossip rounds within which two live nodes discover each other.
const DISCOVERY_ROUNDS: u32 = 6;
/// The pause before a starting node asks the others for their clocks again.
const COMPARISON_RETRY: Duration = Duration::from_millis(20);
/// The timeout for a join request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the first attempt to register. It is short, so that a dead leader delays the start little. Later
/// attempts get longer: each is a new write, and a slow leader would never answer one in time.
const FIRST_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Forms or joins the cluster and registers this process. Returns when the catalog on this node has
/// applied the registration.
pub(crate) async fn join(core: &Arc<Core>, damaged: &[(QueueId, Damage)]) -> Result<(), MembershipError> {
    let mut new = false;
    if core.peers.cluster().is_some() {
        check_cluster_at_start(core).await?;
    } else {
        new = true;
        let log = Log::new(core.database.clone());
        if log.is_pristine().map_err(|error| MembershipError::Catalog(error.to_string()))? {
            form_or_join(core).await?;
        } else {
            // This node initialized Raft, but stopped before it stored the cluster ID. No other node knows that ID yet,
            // so it can generate a new one.
            adopt_cluster(core, random_cluster_id()).await?;
        }
    }
    tokio::select! {
        registered = register(core, damaged) => registered?,
        why = core.removed() => return Err(MembershipError::Refused(why)),
    }
    core.formation.waiting().end();
    if new {
        await_expected_nodes(core).await;
    }
    await_liveness(core).await;
    Ok(())
}

/// Waits briefly for gossip, so that a data directory of one cluster does not start among the nodes of another.
async fn check_cluster_at_start(core: &Core) -> Result<(), MembershipError> {
    if let Some(mut roster) = core.gossip().map(crate::gossip::Gossip::roster) {
        await_first_peer(core, &mut roster).await;
    }
    check_cluster(core)
}

/// Waits briefly for gossip from another node, unless this node is the only seed.
async fn await_first_peer(core: &Core, roster: &mut watch::Receiver<Arc<Roster>>) {
    let own = core.address().to_string();
    if core.config.seeds.iter().any(|seed| *seed != own) {
        let has_peer = roster.wait_for(|roster| roster.len() > 1);
        // There may be no other node, or none yet.
        let _ = timeout(core.config.timing.gossip * DISCOVERY_ROUNDS, has_peer).await;
    }
}

/// All processes in gossip, including this one and those that the catalog does not know.
fn gossiped(handles: &Handles) -> BTreeSet<Process> {
    handles.gossip().map(|gossip| gossip.roster().borrow().keys().copied().collect()).unwrap_or_default()
}

/// The processes in gossip that belong to this node's cluster. A node with a new disk does not belong to it yet.
pub(crate) fn cluster_processes(core: &Core) -> BTreeSet<Process> {
    let Some(gossip) = core.gossip() else { return BTreeSet::new() };
    let roster = gossip.roster().borrow().clone();
    let ours = roster.values().filter(|seen| seen.record.cluster() == core.peers.cluster());
    ours.map(|seen| seen.record.process()).collect()
}

/// Waits until every registered node is known to be alive, for at most one detector interval. This matters because a
/// queue declaration lists the live nodes.
async fn await_liveness(core: &Core) {
    let mut live = core.liveness.live();
    let all = live.wait_for(|live| core.catalog.state().nodes().all(|node| live.contains(&node.process)));
    // A node that is still missing after the timeout is dead.
    let _ = core.delays.timeout(core.config.timing.detector(), all).await;
}

/// Forms a cluster or joins one, depending on what gossip shows.
async fn form_or_join(core: &Arc<Core>) -> Result<(), MembershipError> {
    let Some(mut roster) = core.gossip().map(crate::gossip::Gossip::roster) else {
        return Err(MembershipError::Stopped);
    };
    await_first_peer(core, &mut roster).await;
    let mut complete = None;
    loop {
        let seen = roster.borrow_and_update().clone();
        let formed: Vec<&Announcement> = seen.values().filter(|seen| seen.record.cluster().is_some()).collect();
        let clusters: BTreeSet<ClusterId> = formed.iter().filter_map(|seen| seen.record.cluster()).collect();
        if clusters.len() > 1 {
            let found = clusters.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ");
            return Err(MembershipError::SeveralClusters { name: core.config.cluster_name.clone(), found });
        }
        if formed.is_empty() && core.config.joins_only {
            if core.formation.waiting().is_due() {
                let seeds = core.config.seeds.join(", ");
                core.formation.waiting().set_reason(format!(
                    "no node of the cluster responds at {seeds}: start one, or repeat `rabbitmqctl join_cluster` if \
                     that node was reset"
                ));
            }
        } else if formed.is_empty() {
            match form::step(core, &seen, &mut complete).await? {
                form::Step::Formed => return Ok(()),
                form::Step::Wait(why) if core.formation.waiting().is_due() => {
                    core.formation.waiting().set_reason(why.text(core, &seen).await)
                }
                form::Step::Wait(_) => {}
            }
        } else {
            let mut why = String::new();
            for other in formed {
                match ask_to_join(core, other).await? {
                    Ok(JoinReply { cluster, admitted }) => {
                        admission::store(&core.database, ClusterId(cluster), admitted)
                            .map_err(|error| MembershipError::Catalog(error.to_string()))?;
                        return adopt_cluster(core, ClusterId(cluster)).await;
                    }
                    // Only the leader knows why this node has to wait.
                    Err(Denied::NotLeader) => {}
                    Err(denied) => why = denied.to_string(),
                }
            }
            if core.formation.waiting().is_due() {
                let who =
                    seen.values().find(|seen| seen.record.cluster().is_some()).map_or("", |seen| &seen.record.name);
                let why = if why.is_empty() { "it has no catalog leader".to_owned() } else { why };
                core.formation.waiting().set_reason(format!("joining the cluster of {who}: {why}"));
            }
        }
        // Retry when the roster changes, or after `RETRY_INTERVAL` at the latest.
        let _ = timeout(RETRY_INTERVAL, roster.changed()).await;
    }
}

pub(crate) fn random_cluster_id() -> ClusterId {
    ClusterId(rand::random::<u64>().max(1))
}

/// Asks a node to admit this node to its cluster. The inner error is transient, and the caller should retry.
async fn ask_to_join(core: &Core, other: &Announcement) -> Result<Result<JoinReply, Denied>, MembershipError> {
    let node = other.record.process().node;
    core.peers.set_gossiped_address(node, other.record.catalog);
    let mut client = match core.peers.client(node) {
        Ok(client) => client,
        Err(error) => return Ok(Err(Denied::Unavailable(error.to_string()))),
    };
    let request = JoinRequest {
        header: Some(core.peers.header(node)),
        process: Some(to_wire(core.process(), None)),
        name: core.config.node_name.clone(),
        address: core.address().to_string(),
    };
    match core.delays.timeout(JOIN_TIMEOUT, client.join(request)).await {
        Ok(Ok(reply)) => Ok(Ok(reply.into_inner())),
        Ok(Err(status)) => match Denied::from(status) {
            Denied::Refused(why) => Err(MembershipError::Refused(why)),
            denied => Ok(Err(denied)),
        },
        Err(_) => Ok(Err(Denied::Unavailable(format!("{} is not responding", other.record.name)))),
    }
}

/// Persists the cluster ID in the data directory, and only then announces it.
pub(crate) async fn adopt_cluster(core: &Arc<Core>, cluster: ClusterId) -> Result<(), MembershipError> {
    let database = core.database.clone();
    let stored = tokio::task::spawn_blocking(move || database.set_cluster(cluster)).await;
    stored.map_err(|error| MembershipError::Catalog(error.to_string()))??;
    core.peers.set_cluster(cluster);
    if let Some(gossip) = core.gossip() {
        gossip
            .update_record(|record| {
                record.cluster = Some(cluster.0);
                record.former_peers = Vec::new();
            })
            .await;
    }
    Ok(())
}

/// Registers this boot (§1). Retries until it reaches a leader.
async fn register(core: &Arc<Core>, damaged: &[(QueueId, Damage)]) -> Result<(), MembershipError> {
    let is_founder = is_only_member(core).await;
    let mut allowed = FIRST_REGISTRATION_TIMEOUT;
    loop {
        // The registration lets this node lead queues, and so expire their messages.
        let registered = if cluster_time::compare(core).await {
            let deadline = Instant::now() + allowed;
            allowed = REQUEST_TIMEOUT.min(2 * allowed);
            propose_with_retries(core, registration(core, damaged, is_founder), deadline).await
        } else {
            tokio::time::sleep(COMPARISON_RETRY).await;
            Err(ProposeError::Unavailable("no other node responds".to_owned()))
        };
        match registered {
            Ok(answered) => {
                match (answered.outcomes.into_iter().find_map(Result::err), core.gossip()) {
                    (Some(Refusal::OldDisk(why)), Some(gossip)) => {
                        return rollback::reset_disk(core, gossip, &why).await;
                    }
                    (Some(refusal), _) => return Err(MembershipError::Refused(refusal.to_string())),
                    (None, _) => {}
                }
                break;
            }
            Err(ProposeError::Denied(why)) => return Err(MembershipError::Refused(why)),
            Err(ProposeError::Stopped) => return Err(MembershipError::Stopped),
            Err(ProposeError::Unavailable(why)) => {
                check_cluster(core)?;
                if core.formation.waiting().is_due() {
                    let majority = without_majority(core, &cluster_processes(core))
                        .map(|majority| format!("{majority}. If their disks are lost, see `warren recover`"));
                    core.formation.waiting().set_reason(majority.unwrap_or(why));
                }
            }
            Err(ProposeError::Refused(refusal)) => return Err(MembershipError::Refused(refusal.to_string())),
        }
    }
    core.catalog.until_current().await;
    warren_tasks::spawn("cluster-time", cluster_time::run(core.clone()));
    rollback::forget_earlier_starts(core).await;
    Ok(())
}

fn registration(core: &Core, damaged: &[(QueueId, Damage)], is_founder: bool) -> Vec<Command> {
    let cluster = core.peers.cluster().map(|cluster| Command::Form { cluster: cluster.to_string() });
    let version = first_version(core).filter(|_| is_founder).map(|to| Command::RaiseVersion { to });
    let voter = core.raft().is_some_and(|raft| {
        raft.server_metrics().borrow().membership_config.voter_ids().any(|voter| voter == core.node().0)
    });
    let register = Command::Register {
        name: core.config.node_name.clone(),
        process: core.process(),
        nonce: core.identity.nonce(),
        addresses: Addresses {
            zone: core.config.zone.clone(),
            peer: core.config.peer_address.to_string(),
            amqp: core.config.amqp_address.clone(),
            http: core.config.http_address.clone(),
            gossip: core.address().to_string(),
        },
        voter,
        damaged: damaged.to_vec(),
    };
    cluster.into_iter().chain(version).chain([register]).collect()
}

/// The initial version of a new cluster: the highest that all nodes present support. In an existing cluster, the
/// controller raises the version.
fn first_version(core: &Core) -> Option<u32> {
    let is_new = core.catalog.state().nodes().next().is_none();
    let readable = core.gossip()?.readable(gossiped(&core.handles).into_iter());
    Some(readable).filter(|readable| is_new && *readable > 0)
}

/// Whether Raft's log names this node and no other. An empty catalog or empty metrics prove nothing: a node that joins
/// or restarts has them too, and must not raise the version while a node of an earlier release is down.
pub(crate) async fn is_only_member(core: &Core) -> bool {
    let (Some(raft), me) = (core.raft(), core.node().0) else { return false };
    let is_alone =
        raft.with_raft_state(move |state| state.membership_state.effective().nodes().map(|(node, _)| *node).eq([me]));
    is_alone.await.unwrap_or(false) && has_own_membership(core).await
}

/// Whether the members in Raft's log are at least as recent as this disk's [admission]. Earlier ones may name this
/// node on behalf of a former disk.
pub(crate) async fn has_own_membership(core: &Core) -> bool {
    let admitted = core.peers.cluster().map_or(Ok(0), |cluster| admission::load(&core.database, cluster).map_err(drop));
    let (Some(raft), Ok(admitted)) = (core.raft(), admitted) else { return false };
    let index = raft.with_raft_state(|state| state.membership_state.effective().log_id().map_or(0, |id| id.index));
    index.await.is_ok_and(|index| index >= admitted)
}

/// Fails if other nodes in gossip belong to a different cluster and none belongs to this one. The data directory is
/// then in the wrong place.
fn check_cluster(core: &Core) -> Result<(), MembershipError> {
    // A node without seeds expects no peers. A cluster may still gossip with its address, which a member once had.
    if core.config.seeds.is_empty() {
        return Ok(());
    }
    let (Some(own), Some(gossip)) = (core.peers.cluster(), core.gossip()) else { return Ok(()) };
    let roster = gossip.roster().borrow().clone();
    let others = || roster.values().filter(|seen| seen.record.process() != core.process());
    if others().any(|seen| seen.record.cluster() == Some(own)) {
        return Ok(());
    }
    match others().find_map(|seen| seen.record.cluster().map(|cluster| (cluster, seen.record.catalog))) {
        Some((theirs, at)) => Err(MembershipError::OtherCluster { own, theirs, at }),
        None => Ok(()),
    }
}

/// Delays a new node until the expected nodes have joined, so that the first queues get their mirrors immediately. If
/// the cluster already has queues, waits only until there are enough voters, because operators may stop another node as
/// soon as this one serves clients.
async fn await_expected_nodes(core: &Core) {
    let Some(raft) = core.raft() else { return };
    let expected = {
        let catalog = core.catalog.state();
        if catalog.queues().next().is_some() { catalog.nodes().len() } else { core.config.expected_size }
    };
    let mut nodes = core.catalog.nodes();
    let mut metrics = raft.metrics();
    let complete = async {
        loop {
            let registered = core.catalog.state().nodes().len();
            let voters = settled_voters(&metrics.borrow_and_update());
            if registered >= expected && voters.is_some_and(|voters| voters >= voters_wanted(expected)) {
                return;
            }
            let moved = async {
                tokio::select! {
                    changed = nodes.changed() => changed.is_ok(),
                    changed = metrics.changed() => changed.is_ok(),
                }
            };
            if !moved.await {
                return;
            }
        }
    };
    if timeout(core.config.timing.form, complete).await.is_err() {
        tracing::warn!(expected, "fewer nodes than expected have joined; starting without the others");
    }
}

/// The number of voters, unless they are changing. Until the last step of a change is committed, decisions may need a
/// majority of the former voters too, so a cluster that grows from two voters to three tolerates no failure yet.
fn settled_voters(metrics: &RaftMetrics<u64, BasicNode>) -> Option<usize> {
    let config = &metrics.membership_config;
    let is_settled = config.membership().get_joint_config().len() == 1 && *config.log_id() <= metrics.last_applied;
    is_settled.then(|| config.voter_ids().count())
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, LogId, Membership, StoredMembership};

    use super::*;

    #[test]
    fn voters_count_only_when_their_change_is_complete() {
        let voters = |configs: &[&[u64]], applied| {
            let at = |index| Some(LogId::new(CommittedLeaderId::new(1, 1), index));
            let configs = configs.iter().map(|voters| voters.iter().copied().collect()).collect();
            let membership_config = Arc::new(StoredMembership::new(at(7), Membership::new(configs, ())));
            settled_voters(&RaftMetrics { membership_config, last_applied: at(applied), ..RaftMetrics::new_initial(1) })
        };
        assert_eq!(voters(&[&[1, 3], &[1, 2, 3]], 7), None);
        assert_eq!(voters(&[&[1, 2, 3]], 6), None);
        assert_eq!(voters(&[&[1, 2, 3]], 7), Some(3));
    }
}
