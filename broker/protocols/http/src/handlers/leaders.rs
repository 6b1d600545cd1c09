//! Moves the leadership of queues for an operator (§6.5): drains nodes, and rebalances leaders.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use serde::Deserialize;
use warren_catalog::{self as catalog, Command, Move, Node, Pattern, Queue, State};
use warren_definitions::fields::{Field, Kind, optional};
use warren_http_client::model::{DrainView, MoveRow};
use warren_service::node_name;
use warren_types::{NodeId, QueueId};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::nodes;
use crate::state::Api;

/// The progress of a node's drain.
pub(crate) async fn view(user: User, api: Api, Path(name): Path<String>) -> ApiResult<Json<DrainView>> {
    let node = node(&api, &name)?;
    Ok(Json(view_of(&api, &user, node)))
}

fn node(api: &Api, name: &str) -> ApiResult<NodeId> {
    let node = nodes::find(&api.cluster.catalog(), name).map(Node::id);
    node.ok_or_else(|| ApiError::not_found(format!("no node '{name}' in the cluster")))
}

fn view_of(api: &Api, user: &User, node: NodeId) -> DrainView {
    let live: BTreeSet<_> = api.cluster.live().into_iter().collect();
    let catalog = api.cluster.catalog();
    let led = catalog.led_of(node, &live);
    let stuck = catalog.stuck_on(node, &live);
    DrainView {
        node: node_name(&catalog, node),
        drained: catalog.node(node).is_some_and(|node| node.drained),
        moving: led.movable as u64,
        waiting: led.waiting as u64,
        stuck: stuck
            .into_iter()
            .filter_map(|id| place(&catalog, id))
            .filter(|(_, vhost)| user.sees(&catalog, vhost))
            .map(|(name, at)| format!("{name} in {at}"))
            .collect(),
    }
}

fn place(catalog: &State, queue: QueueId) -> Option<(String, String)> {
    catalog.queue(queue).map(|queue| (queue.name.clone(), queue.vhost.clone()))
}

/// Hands over all queues that the node leads to other nodes, and gives it no new ones to lead.
pub(crate) async fn drain(user: User, api: Api, Path(name): Path<String>) -> ApiResult<Json<DrainView>> {
    set(&api, &user, name, true).await
}

/// Lets the node lead queues again, and cancels its decommissioning.
pub(crate) async fn undrain(user: User, api: Api, Path(name): Path<String>) -> ApiResult<Json<DrainView>> {
    set(&api, &user, name, false).await
}

async fn set(api: &Api, user: &User, name: String, drained: bool) -> ApiResult<Json<DrainView>> {
    let node = node(api, &name)?;
    api.cluster.propose(&user.name, Command::Drain { node, drained }).await?;
    Ok(Json(view_of(api, user, node)))
}

/// Query parameters that select the queues to rebalance.
pub(crate) const AMONG: &[Field] = &[
    optional("vhost", Kind::Text, "only queues of this virtual host"),
    optional("vhost_pattern", Kind::Text, "only virtual hosts that match this regular expression"),
    optional("queue_pattern", Kind::Text, "only queues that match this regular expression"),
    optional("type", Kind::Text, "all, classic, quorum or stream"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Among {
    vhost: Option<String>,
    vhost_pattern: String,
    queue_pattern: String,
    #[serde(rename = "type")]
    kind: Option<String>,
}

/// A rebalance of the leaders.
struct LeaderPlan {
    moves: Vec<(Move, MoveRow)>,
    /// Keeps displaced leaders from returning afterwards.
    homes: Option<Command>,
}

impl Among {
    fn plan(&self, api: &Api, user: &User) -> ApiResult<LeaderPlan> {
        let pattern = |source: &str| {
            Pattern::check(source)
                .map(|()| Pattern::new(source))
                .map_err(|error| ApiError::bad_request(error.to_string()))
        };
        let vhosts = pattern(&self.vhost_pattern)?;
        let queues = pattern(&self.queue_pattern)?;
        let kind = self.kind.as_deref().filter(|kind| *kind != "all");
        if kind.is_some_and(|kind| !["classic", "quorum", "stream"].contains(&kind)) {
            return Err(ApiError::bad_request("`type` must be all, classic, quorum or stream"));
        }
        let live: BTreeSet<_> = api.cluster.live().into_iter().collect();
        let catalog = api.cluster.catalog();
        let is_selected = |queue: &Queue| {
            user.sees(&catalog, &queue.vhost)
                && self.vhost.as_ref().is_none_or(|vhost| *vhost == queue.vhost)
                && kind.is_none_or(|kind| kind == queue.kind().name())
                && vhosts.is_match(&queue.vhost)
                && queues.is_match(&queue.name)
        };
        let moves = catalog::rebalance(&catalog, &live).into_iter().filter_map(|step| {
            let queue = catalog.queue(step.queue).filter(|queue| is_selected(queue))?;
            let row = MoveRow {
                queue: queue.name.clone(),
                vhost: queue.vhost.clone(),
                partition: catalog.partition_number(step.queue),
                from: node_name(&catalog, step.from),
                to: node_name(&catalog, step.to),
                add: Vec::new(),
                drop: Vec::new(),
                bytes: None,
            };
            Some((step, row))
        });
        Ok(LeaderPlan { moves: moves.collect(), homes: catalog.homes_command(catalog.superseded_returns(is_selected)) })
    }
}

/// The queues that rebalancing would hand over.
pub(crate) async fn unbalanced(user: User, api: Api, Query(among): Query<Among>) -> ApiResult<Json<Vec<MoveRow>>> {
    Ok(Json(among.plan(&api, &user)?.moves.into_iter().map(|(_, row)| row).collect()))
}

/// Rebalances the leaders, and returns the queues that are going to be handed over.
pub(crate) async fn rebalance(user: User, api: Api, Query(among): Query<Among>) -> ApiResult<Json<Vec<MoveRow>>> {
    let LeaderPlan { moves, homes } = among.plan(&api, &user)?;
    if let Some(command) = homes {
        api.cluster.propose(&user.name, command).await?;
    }
    let (moves, rows): (Vec<Move>, Vec<MoveRow>) = moves.into_iter().unzip();
    if !moves.is_empty() {
        let moves = moves.into_iter().map(|step| (step.queue, step.epoch, step.to)).collect();
        api.cluster.propose(&user.name, Command::PlanHandovers { moves }).await?;
    }
    Ok(Json(rows))
}

/// RabbitMQ's request for rebalancing, whose response is empty.
pub(crate) async fn rebalance_quietly(administrator: User, api: Api) -> ApiResult<StatusCode> {
    rebalance(administrator, api, Query(Among::default())).await.map(|_| StatusCode::NO_CONTENT)
}
