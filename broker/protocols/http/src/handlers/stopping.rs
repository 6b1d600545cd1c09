//! The checks of whether this node can stop safely, for `preStop` hooks and rolling restarts.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use warren_catalog::Queue;
use warren_http_client::model::NodeRow;
use warren_policy::Placement;
use warren_shard::step::Lagging;
use warren_types::{Member, NodeId, QueueId};

use crate::auth::User;
use crate::handlers::health::{failed, ok};
use crate::state::Api;

/// The path at which a node reports the [`Bypassed`] mirrors of the queues that it leads.
pub(crate) const LOCAL: &str = "/api/local/bypassed";

const WOULD_LOSE_MAJORITY: &str = "stopping this node would leave the cluster without a majority";
const WOULD_LOSE_COPY: &str = "stopping this node would take a copy from a queue whose mirrors have not caught up";

/// The mirrors that are up to date, and out of sync only because they are bypassed (§6.13). They count as copies here,
/// because they rejoin as soon as their queue needs them.
pub(crate) type Bypassed = BTreeSet<(QueueId, NodeId)>;

pub(crate) async fn local(api: Api) -> Json<Bypassed> {
    Json(bypassed_here(&api))
}

/// Uses the last reading of the queues, so that requests without a login cause no work for the shards.
fn bypassed_here(api: &Api) -> Bypassed {
    let mut bypassed = Bypassed::new();
    for status in api.metrics.sampler.last_statuses().iter().filter(|status| status.leading) {
        let mirrors = status.lagging.iter().filter(|mirror| mirror.state.0 == Lagging::BYPASSED);
        bypassed.extend(mirrors.map(|mirror| (status.queue, mirror.node)));
    }
    bypassed
}

/// Asks all leaders. The mirrors of a leader that does not answer count as behind.
async fn bypassed(api: &Api) -> Arc<Bypassed> {
    if !api.cluster.catalog().impairments().values().any(|impairment| impairment.is_serving()) {
        return Arc::default();
    }
    let ask = async {
        let responses = api.peers.get_all("", LOCAL, async { bypassed_here(api) }).await;
        Arc::new(responses.into_values().filter_map(Result::ok).flatten().collect())
    };
    api.listings.bypassed.get(ask).await
}

/// Fails while waiting for other nodes would make a stop safer: the majority depends on this node, or a queue would
/// lose a copy before its other mirrors have caught up. The reasons begin alike, because hooks look for those words.
pub(crate) async fn stoppable(api: Api) -> Response {
    let (voters, others) = count_voters(&api, &api.cluster.nodes());
    if api.cluster.health().is_err() {
        return ok().into_response();
    }
    if voters > 2 && others == voters / 2 {
        return failed(WOULD_LOSE_MAJORITY, json!({}));
    }
    let bypassed = bypassed(&api).await;
    let live = staying_nodes(&api);
    let here = api.cluster.process().node;
    let awaits_mirrors = api.cluster.catalog().queues().any(|queue| awaits_mirror(queue, here, &live, &bypassed));
    if awaits_mirrors { failed(WOULD_LOSE_COPY, json!({})) } else { ok().into_response() }
}

/// Whether a queue with an in-sync replica on this node has a mirror that is worth waiting for: one that is catching up,
/// or one that is down while the queue cannot do without this node.
fn awaits_mirror((id, queue): (QueueId, &Queue), here: NodeId, live: &BTreeSet<NodeId>, bypassed: &Bypassed) -> bool {
    let assignment = &queue.assignment;
    let has = |members: &BTreeSet<Member>, node: NodeId| members.iter().any(|member| member.node == node);
    if assignment.leader.is_none() || !has(&assignment.isr, here) {
        return false;
    }
    let is_current = |node: NodeId| {
        live.contains(&node)
            && (has(&assignment.isr, node) || has(&assignment.trailing, node) || bypassed.contains(&(id, node)))
    };
    let others = assignment.replicas.iter().filter(|node| **node != here && is_current(**node)).count();
    let is_critical = others < assignment.min_in_sync.max(1) as usize;
    queue.target.iter().filter(|node| **node != here && !is_current(**node)).any(|node| match live.contains(node) {
        true => assignment.manual.as_ref().is_none_or(|allowed| has(allowed, *node)),
        false => is_critical,
    })
}

/// The live nodes that have not begun to stop. A stop may take minutes, and cannot be cancelled.
fn staying_nodes(api: &Api) -> BTreeSet<NodeId> {
    let live = api.cluster.live().into_iter().map(|process| process.node);
    let catalog = api.cluster.catalog();
    live.filter(|node| catalog.node(*node).is_none_or(|node| !node.stopping)).collect()
}

/// The number of the catalog's voters, and of those besides this node that are alive and not stopping.
fn count_voters(api: &Api, nodes: &[NodeRow]) -> (usize, usize) {
    let voters = nodes.iter().filter(|node| ["leader", "follower"].contains(&node.raft.as_str()));
    let catalog = api.cluster.catalog();
    let stays = |row: &NodeRow| row.alive && catalog.node_named(&row.name).is_none_or(|node| !node.stopping);
    (voters.clone().count(), voters.filter(|node| stays(node) && node.name != api.cluster.name()).count())
}

/// Whether the other nodes can continue without this node: they have a majority, and all of each queue.
pub(crate) async fn critical(user: User, api: Api) -> Response {
    let nodes = api.cluster.nodes();
    if nodes.len() == 1 {
        return Json(json!({ "status": "ok", "reason": "single node cluster" })).into_response();
    }
    let (voters, others) = count_voters(&api, &nodes);
    let bypassed = bypassed(&api).await;
    let live = staying_nodes(&api);
    let catalog = api.cluster.catalog();
    let Some(here) = catalog.node_named(api.cluster.name()).map(warren_catalog::Node::id) else {
        return ok().into_response();
    };
    let stops = catalog.queues().filter(|(id, queue)| {
        let assignment = &queue.assignment;
        let others = || assignment.replicas.iter().copied().filter(|node| *node != here && live.contains(node));
        let is_current =
            |node: NodeId| assignment.isr.iter().any(|member| member.node == node) || bypassed.contains(&(*id, node));
        let in_sync = others().filter(|node| is_current(*node)).count();
        let trailing = others().filter(|node| assignment.trailing.iter().any(|member| member.node == *node)).count();
        queue.plan.placement != Placement::Local
            && assignment.isr.iter().any(|member| member.node == here)
            && (in_sync == 0 || in_sync + trailing < assignment.min_in_sync as usize)
    });
    let stops: Vec<_> = stops.map(|(_, queue)| queue).collect();
    let queues: Vec<Value> = stops
        .iter()
        .filter(|queue| user.sees(&catalog, &queue.vhost))
        .map(|queue| {
            let readable = format!("queue '{}' in vhost '{}'", queue.name, queue.vhost);
            let kind = queue.kind().name();
            json!({ "name": queue.name, "readable_name": readable, "virtual_host": queue.vhost, "type": kind })
        })
        .collect();
    if others <= voters / 2 {
        return failed(WOULD_LOSE_MAJORITY, json!({ "queues": queues }));
    }
    if stops.is_empty() {
        return ok().into_response();
    }
    failed("stopping this node would leave some queues with too few in-sync replicas", json!({ "queues": queues }))
}
