//! Reports how queues are spread over the nodes, rebalances them, and decommissions nodes.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Bytes;
use axum::http::{StatusCode, Uri};
use warren_catalog::balance::{
    Balance, Balancing, Ending, Imbalance, NodeLoad, Planner, QueueMove, Rebalance, Scope, Weights,
};
use warren_catalog::{Command, Node, State};
use warren_definitions::fields::{Body, Field, Kind, optional, required};
use warren_http_client::model::{
    BalanceView, DecommissionRow, ImbalanceRow, MoveRow, NodeLoadRow, RebalanceRow, RebalanceState,
};
use warren_membership::clock;
use warren_service::node_name;
use warren_types::{NodeId, Process};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::nodes;
use crate::request::Query;
use crate::state::Api;

const BANDWIDTH: Field =
    optional("bandwidth", Kind::Number, "bytes per second that each node may send to new replicas");

const VHOST: Field = optional("vhost", Kind::Text, "move only this virtual host's queues");

/// Query parameters of a dry run.
pub(crate) const PLAN: &[Field] = &[VHOST];

/// Fields of the request to rebalance.
pub(crate) const REBALANCE: &[Field] = &[VHOST, BANDWIDTH];

/// Fields of the request to decommission.
pub(crate) const DECOMMISSION: &[Field] = &[required("nodes", Kind::Texts, "the names of the nodes"), BANDWIDTH];

pub(crate) async fn show(user: User, api: Api) -> Json<BalanceView> {
    let weights = api.cluster.weights().await;
    let live = api.cluster.live();
    let catalog = api.cluster.catalog();
    let balancing = catalog.balancing();
    let loads = catalog.loads(&weights);
    let Imbalance { replicas, leaders, disk, traffic } = catalog.imbalance(&loads, &live.iter().copied().collect());
    let row = |(node, NodeLoad { replicas, leaders, weight }): (NodeId, NodeLoad)| NodeLoadRow {
        name: node_name(&catalog, node),
        replicas,
        leaders,
        bytes: weight.bytes,
        rate: weight.rate,
    };
    let mut nodes: Vec<NodeLoadRow> = loads.into_iter().map(row).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Json(BalanceView {
        nodes,
        imbalance: ImbalanceRow { replicas, leaders, disk, traffic },
        displaced: catalog.displaced_leaders() as u64,
        rebalance: balancing.rebalance().map(|rebalance| rebalance_row(balancing, rebalance)),
        decommissions: decommission_rows(&catalog, &live),
        lost: balancing.lost().iter().map(|node| node_name(&catalog, *node)).collect(),
        moves: move_rows(&catalog, &user, &weights, balancing.active()),
    })
}

fn rebalance_row(balancing: &Balancing, rebalance: &Rebalance) -> RebalanceRow {
    RebalanceRow {
        number: rebalance.number,
        state: match rebalance.ending {
            None => RebalanceState::Running,
            Some(Ending::Completed) => RebalanceState::Completed,
            Some(Ending::Cancelled) => RebalanceState::Cancelled,
        },
        vhost: rebalance.vhost.clone(),
        automatic: rebalance.automatic,
        started: rebalance.started,
        bandwidth: rebalance.bandwidth,
        done: rebalance.done,
        active: balancing.rebalancing() as u64,
        waiting: rebalance.waiting(),
        skipped: rebalance.skipped,
    }
}

fn decommission_rows(catalog: &State, live: &[Process]) -> Vec<DecommissionRow> {
    let rows = catalog.balancing().decommissions().iter().map(|(node, decommission)| DecommissionRow {
        node: node_name(catalog, *node),
        replicas: decommission.replicas,
        remaining: catalog.replicas_to_evacuate(*node) as u64,
        transient: catalog.transient_on(*node) as u64,
        blocked: catalog.decommission_obstacle(*node, live),
    });
    rows.collect()
}

fn move_rows<'a>(
    catalog: &State,
    user: &User,
    weights: &Weights,
    moves: impl Iterator<Item = &'a QueueMove>,
) -> Vec<MoveRow> {
    let names = |nodes: &[NodeId]| nodes.iter().map(|node| node_name(catalog, *node)).collect();
    let rows = moves.filter_map(|step| {
        let queue = catalog.queue(step.queue).filter(|queue| user.sees(catalog, &queue.vhost))?;
        let leader = queue.assignment.leader?.node;
        let copies = step.add.len() as u64;
        Some(MoveRow {
            queue: queue.name.clone(),
            vhost: queue.vhost.clone(),
            partition: catalog.partition_number(step.queue),
            from: node_name(catalog, leader),
            to: node_name(catalog, step.leader.unwrap_or(leader)),
            add: names(&step.add),
            drop: names(&step.drop),
            bytes: (copies > 0).then(|| weights.of(step.queue).bytes.saturating_mul(copies)),
        })
    });
    rows.collect()
}

async fn plan(api: &Api, user: &User, vhost: Option<&str>) -> ApiResult<(Vec<QueueMove>, Vec<MoveRow>)> {
    let weights = api.cluster.weights().await;
    let conditions = api.cluster.conditions();
    let planner = {
        let catalog = api.cluster.catalog();
        catalog.check_moves_replicas()?;
        vhost.map(|vhost| catalog.vhost(vhost)).transpose()?;
        Planner::new(&catalog, &conditions, &weights, Scope { vhost, ..Scope::default() })
    };
    let moves = warren_tasks::spawn_blocking(move || planner.plan()).await;
    let moves = moves.map_err(|error| ApiError::unavailable(format!("cannot plan the moves: {error}")))?;
    let rows = move_rows(&api.cluster.catalog(), user, &weights, moves.iter());
    Ok((moves, rows))
}

/// The moves that a rebalance would make.
pub(crate) async fn dry_run(user: User, api: Api, uri: Uri) -> ApiResult<Json<Vec<MoveRow>>> {
    Ok(Json(plan(&api, &user, Query::parse(uri.query()).text("vhost")).await?.1))
}

fn bandwidth(body: &Body) -> ApiResult<Option<u64>> {
    let positive = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
    let check = |number| positive(number).ok_or_else(|| ApiError::bad_request("`bandwidth` must be positive"));
    body.number("bandwidth").map(check).transpose()
}

/// Starts a rebalance, and returns its moves.
pub(crate) async fn rebalance(user: User, api: Api, bytes: Bytes) -> ApiResult<Json<Vec<MoveRow>>> {
    let body = Body::read(&bytes, REBALANCE)?;
    let vhost = body.text("vhost");
    let bandwidth = bandwidth(&body)?;
    let (moves, rows) = plan(&api, &user, vhost).await?;
    let vhost = vhost.map(str::to_owned);
    let start = Balance::Start { vhost, bandwidth, automatic: false, time: clock::wall(), round: moves.into() };
    api.cluster.propose(&user.name, Command::Balance(start)).await?;
    Ok(Json(rows))
}

pub(crate) async fn cancel(user: User, api: Api) -> ApiResult<StatusCode> {
    if api.cluster.catalog().balancing().running().is_none() {
        return Err(ApiError::not_found("no rebalance is running"));
    }
    api.cluster.propose(&user.name, Command::Balance(Balance::Cancel)).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn decommission(user: User, api: Api, bytes: Bytes) -> ApiResult<StatusCode> {
    let body = Body::read(&bytes, DECOMMISSION)?;
    let nodes: BTreeSet<NodeId> = {
        let catalog = api.cluster.catalog();
        catalog.check_moves_replicas()?;
        let find = |name: String| {
            let node = nodes::find(&catalog, &name).map(Node::id);
            node.ok_or_else(|| ApiError::not_found(format!("no node '{name}' in the cluster")))
        };
        body.texts("nodes").unwrap_or_default().into_iter().map(find).collect::<Result<_, _>>()?
    };
    if nodes.is_empty() {
        return Err(ApiError::bad_request("`nodes` must name at least one node"));
    }
    let command = Balance::Decommission { nodes, bandwidth: bandwidth(&body)?, live: api.cluster.live() };
    api.cluster.propose(&user.name, Command::Balance(command)).await?;
    Ok(StatusCode::NO_CONTENT)
}
