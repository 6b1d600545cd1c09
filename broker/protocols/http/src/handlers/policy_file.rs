//! Policies as a whole: the set in effect, why a queue has its plan, and a new set from a file.

use std::collections::BTreeSet;
use std::path::Path as FilePath;

use axum::Json;
use axum::body::Bytes;
use axum::extract::Query;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use serde::Deserialize;
use warren_broker::sites;
use warren_catalog::policies::Policies;
use warren_catalog::standby;
use warren_catalog::{Command, Node, State};
use warren_http_client::model::{
    Explanation, HealthView, MovePrimary, PoliciesApplied, PoliciesView, PolicyDiff, PolicyText,
};
use warren_policy::{Group, Policy, QueueType};
use warren_policy_file::Others;
use warren_service::node_name;

use crate::auth::User;
use crate::dialect::wants_objects;
use crate::error::{ApiError, ApiResult};
use crate::handlers::{health, nodes, policies, queues};
use crate::listing::Listing;
use crate::request::parse_json;
use crate::state::Api;

/// `GET /api/policies`: RabbitMQ's list, or the set with its revision for clients that ask for
/// Warren's form.
pub(crate) async fn list(user: User, api: Api, headers: HeaderMap, list: Listing) -> ApiResult {
    if !wants_objects(&headers) {
        return policies::list(user, api, list).await;
    }
    let catalog = api.cluster.catalog();
    let policies = catalog.policies();
    let seen = policies.iter().filter(|policy| user.sees(&catalog, &policy.vhost));
    let view = PoliciesView { revision: policies.revision(), policies: seen.map(warren_policy_file::row).collect() };
    Ok(Json(view).into_response())
}

#[derive(Deserialize)]
pub(crate) struct Vhost {
    #[serde(default = "default_vhost")]
    vhost: String,
}

fn default_vhost() -> String {
    "/".to_owned()
}

/// For load balancers: whether this node serves AMQP clients of a vhost. Backups do not, nor does
/// a primary whose queues are all down, or any node of a drained site.
pub(crate) async fn is_primary(api: Api, Query(Vhost { vhost }): Query<Vhost>) -> ApiResult<Json<HealthView>> {
    let unavailable = |reason| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason);
    health::check_serving(&api)?;
    // A node that is cut off does not learn that another node has become the primary (§6.7).
    if api.cluster.stats().lease_left == 0 {
        return Err(unavailable("this node cannot reach a majority of the nodes".to_owned()));
    }
    let catalog = api.cluster.catalog();
    catalog.vhost(&vhost).map_err(|refusal| ApiError::not_found(refusal.to_string()))?;
    let node = catalog.node_named(api.cluster.name());
    if node.is_some_and(Node::only_votes) {
        return Err(unavailable("this node is a witness and serves no clients".to_owned()));
    }
    if standby::is_passive(&catalog) {
        return Err(unavailable(standby::REJECTION.to_owned()));
    }
    let here = node.and_then(|node| catalog.rejecting_group(&vhost, node.id()));
    if let Some((group, primary)) = here {
        let primary = primary.map_or("nobody", |node| node.name.as_str());
        return Err(unavailable(format!("a backup of policy '{}'; the primary is {primary}", group.policy)));
    }
    if node.is_some_and(|node| catalog.is_primary_without_leaders(&vhost, node.id())) {
        return Err(unavailable("this node is the primary, but all of its queues are down".to_owned()));
    }
    if let Some(whither) = sites::rejection(&catalog, api.cluster.configured_name(), &vhost) {
        return Err(unavailable(whither));
    }
    drop(catalog);
    Ok(Json(health::view(&api)))
}

/// The changes that a policy file would make.
pub(crate) async fn diff(user: User, api: Api, body: Bytes) -> ApiResult<Json<PolicyDiff>> {
    let (policies, others) = parse(&parse_json(&body)?)?;
    let catalog = api.cluster.catalog();
    let wanted = warren_policy_file::result(&catalog, policies, others);
    Ok(Json(warren_policy_file::diff(&catalog, wanted, &|vhost| user.sees(&catalog, vhost))))
}

/// Makes another node the primary of a primary-backup policy.
pub(crate) async fn move_primary(user: User, api: Api, body: Bytes) -> ApiResult<Json<()>> {
    let MovePrimary { vhost, policy, node } = parse_json(&body)?;
    let to = nodes::find(&api.cluster.catalog(), &node).map(Node::id);
    let to = to.ok_or_else(|| ApiError::not_found(format!("no node '{node}'")))?;
    let group = Group { vhost, policy };
    api.cluster.propose(&user.name, Command::MovePrimary { group, to, live: api.cluster.live() }).await?;
    Ok(Json(()))
}

pub(crate) async fn apply(user: User, api: Api, body: Bytes) -> ApiResult<Json<PoliciesApplied>> {
    let request: PolicyText = parse_json(&body)?;
    let (policies, others) = parse(&request)?;
    check_conflicts(&api.cluster.catalog(), &policies, others)?;
    check_bucket(&api, &policies)?;
    let applied = warren_policy_file::apply(&*api.cluster, &user.name, &policies, others, request.revision).await?;
    let file = request.file;
    let revision = applied.revision;
    let changed = applied.changed;
    for policy in applied.removed.iter().flatten() {
        tracing::info!(file, policy, "removed a policy that the policy file does not contain");
    }
    tracing::info!(file, revision, changed, "policies applied over HTTP");
    Ok(Json(applied))
}

/// Refuses to turn archiving on through a node without a bucket. Policies that an import, a restore or the active site
/// has brought along stay editable.
pub(super) fn check_bucket(api: &Api, policies: &[Policy]) -> ApiResult<()> {
    if api.backups.archive_view().enabled {
        return Ok(());
    }
    let catalog = api.cluster.catalog();
    let is_new = |policy: &&Policy| {
        let current = warren_definitions::policies::find(&catalog, &policy.vhost, &policy.name, false);
        current.is_none_or(|current| current.archiving.is_none())
    };
    match policies.iter().filter(|policy| policy.archiving.is_some()).find(is_new) {
        Some(Policy { name, .. }) => Err(ApiError::bad_request(format!(
            "policy '{name}' sets `archive`, but this node has no bucket: set archive.url on all nodes first"
        ))),
        None => Ok(()),
    }
}

/// Refuses policies that would put an existing object into a mode that does not support it.
pub(super) fn check_conflicts(catalog: &State, policies: &[Policy], others: Others) -> ApiResult<()> {
    let known = catalog.link_conflicts(catalog.policies());
    let known: BTreeSet<_> = known.iter().filter(|it| it.is_refused).map(|it| (&it.vhost, &it.object)).collect();
    let wanted = warren_policy_file::result(catalog, policies.to_vec(), others);
    let mut conflicts = catalog.link_conflicts(&Policies::new(0, wanted)).into_iter();
    match conflicts.find(|it| it.is_refused && !known.contains(&(&it.vhost, &it.object))) {
        Some(conflict) => {
            Err(ApiError::bad_request(format!("{conflict}; narrow the policy's `pattern` or `apply-to`")))
        }
        None => Ok(()),
    }
}

/// Parses the text of a policy file that a client has read.
fn parse(request: &PolicyText) -> ApiResult<(Vec<Policy>, Others)> {
    let (text, others) = match (&request.text, &request.merge) {
        (Some(text), None) => (text, Others::Remove),
        (None, Some(text)) => (text, Others::Keep),
        _ => return Err(ApiError::bad_request("invalid request body: expected either `text` or `merge`")),
    };
    let parsed = warren_policy_file::parse(FilePath::new(&request.file), text.clone())
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    Ok((parsed.policies, others))
}

#[derive(Deserialize)]
pub(crate) struct Which {
    vhost: String,
    queue: String,
}

pub(crate) async fn explain(user: User, api: Api, Query(which): Query<Which>) -> ApiResult<Json<Explanation>> {
    let catalog = api.cluster.catalog();
    user.check(&catalog, &which.vhost)?;
    // An explanation names every policy that it is given, including those of other virtual hosts.
    let visible = catalog.policies().iter().filter(|policy| user.sees(&catalog, &policy.vhost));
    let policies = Policies::new(0, visible.cloned().collect());
    let found = catalog.queue_named(&which.vhost, &which.queue).ok();
    let Some((_, queue)) = found else {
        return Ok(Json(warren_policy_file::explain(&policies, &which.vhost, &which.queue, QueueType::default())));
    };
    let mut explanation = warren_policy_file::explain_queue(&catalog, &policies, queue);
    let names = |nodes: &mut dyn Iterator<Item = warren_types::NodeId>| {
        nodes.map(|node| node_name(&catalog, node)).collect::<Vec<_>>().join(", ")
    };
    let zoned = |node: warren_types::NodeId| {
        let zone = catalog.node(node).map_or("", |node| node.addresses.zone.as_str());
        let name = node_name(&catalog, node);
        if zone.is_empty() { name } else { format!("{name} (zone {zone})") }
    };
    let assignment = &queue.assignment;
    explanation.now = Some(format!(
        "the queue exists: replicas on {}; in sync on {}; leader {}",
        assignment.replicas.iter().map(|node| zoned(*node)).collect::<Vec<_>>().join(", "),
        names(&mut assignment.isr.iter().map(|member| member.node)),
        assignment.leader.map_or_else(|| "nobody".to_owned(), |leader| node_name(&catalog, leader.node)),
    ));
    if let (Some(now), Some(takeover)) = (&mut explanation.now, &queue.takeover) {
        now.push_str("; ");
        now.push_str(&queues::says(&catalog, takeover));
    }
    Ok(Json(explanation))
}
