//! The deepest and the oldest message groups of a queue. Group names come from the messages, so listing them
//! requires the permission to read from the queue.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Path;
use axum::http::Uri;
use warren_catalog::Verb;
use warren_definitions::fields::{Field, Kind, optional};
use warren_http_client::model::{GroupRow, MessageGroups};
use warren_shard::step::{GroupSummary, TopGroups};
use warren_types::{NodeId, QueueId};

use crate::auth::User;
use crate::error::{ApiError, ApiResult, refusal};
use crate::request::Query;
use crate::state::Api;

/// The path at which a queue's leader lists its groups.
pub(crate) const LOCAL: &str = "/api/local/groups";

pub(crate) const QUERY: &[Field] = &[optional("count", Kind::Number, "groups per list, up to 100; default: 10")];

const DEFAULT_COUNT: usize = 10;
const MAX_COUNT: usize = 100;

fn count(query: &Query) -> ApiResult<usize> {
    let count = query.number("count").map_err(|()| ApiError::bad_request("not_integer: `count`"))?;
    Ok(count.map_or(DEFAULT_COUNT, |count| usize::try_from(count).unwrap_or(MAX_COUNT)).clamp(1, MAX_COUNT))
}

/// The replicated queues that hold the messages of this queue, with the nodes of their leaders.
fn parts(api: &Api, user: &User, vhost: &str, name: &str) -> ApiResult<Vec<(QueueId, Option<NodeId>)>> {
    let catalog = api.cluster.catalog();
    let (id, queue) = catalog.queue_named(vhost, name).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
    let access = user.access(vhost);
    access.check(&catalog, Verb::Read, &access.queue(name)).map_err(|error| refusal(&error.to_string()))?;
    if queue.kind() == warren_policy::QueueType::Stream {
        return Ok(Vec::new());
    }
    Ok(catalog.partitions(id).map(|(id, part)| (id, part.assignment.leader.map(|leader| leader.node))).collect())
}

/// The groups of each part that this node leads.
async fn led_here(api: &Api, parts: &[(QueueId, Option<NodeId>)], count: usize) -> Vec<MessageGroups> {
    let row = |GroupSummary { name, messages, oldest, state }| GroupRow {
        name: String::from_utf8_lossy(&name).into_owned(),
        messages,
        oldest,
        state: state.to_owned(),
    };
    let rows = |groups: Vec<GroupSummary>| groups.into_iter().map(row).collect();
    let mut found = Vec::new();
    for (part, _) in parts {
        if let Some(TopGroups { count, deepest, oldest }) = api.queues.top_groups(*part, count).await {
            found.push(MessageGroups { groups: count, deepest: rows(deepest), oldest: rows(oldest) });
        }
    }
    found
}

/// This node's response to another node.
pub(crate) async fn local(user: User, api: Api, uri: Uri) -> ApiResult<Json<Vec<MessageGroups>>> {
    let query = Query::parse(uri.query());
    let parts = user
        .resolve(|| parts(&api, &user, query.raw("vhost").unwrap_or_default(), query.raw("name").unwrap_or_default()))
        .await?;
    Ok(Json(led_here(&api, &parts, count(&query)?).await))
}

pub(crate) async fn list(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    uri: Uri,
) -> ApiResult<Json<MessageGroups>> {
    let count = count(&Query::parse(uri.query()))?;
    let parts = user.resolve(|| parts(&api, &user, &vhost, &name)).await?;
    let unavailable = |why: &str| ApiError::unavailable(format!("cannot list the groups of queue '{name}': {why}"));
    let fields = [("vhost", &vhost), ("name", &name), ("count", &count.to_string())];
    let path = format!("{LOCAL}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish());
    let paths: Option<BTreeMap<NodeId, String>> =
        parts.iter().map(|(_, node)| Some(((*node)?, path.clone()))).collect();
    let paths = paths.ok_or_else(|| unavailable("it has no leader"))?;
    let mut all = MessageGroups::default();
    let mut answered = 0;
    for response in api.peers.get_each(&user.authorization, paths, led_here(&api, &parts, count)).await.into_values() {
        for groups in response.map_err(|why| unavailable(&format!("its leader {why}")))? {
            all.merge(groups, count);
            answered += 1;
        }
    }
    if answered == parts.len() { Ok(Json(all)) } else { Err(unavailable("its leader is changing; try again")) }
}
