//! Consumer groups of streams: their offsets and lag, resets and deletion.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use serde_json::json;
use warren_catalog::Capability;
use warren_client_layer::streams::Streams;
use warren_definitions::fields::{Field, Kind, optional, required};
use warren_http_client::model::{ConsumerGroup, GroupReset, OffsetChange};
use warren_metrics::GroupTopics;
use warren_service::{PeerError, node_name};

use crate::auth::User;
use crate::consumer_groups::{self as groups, Filter, Report};
use crate::error::{ApiError, ApiResult};
use crate::listing::Listing;
use crate::peers::Responses;
use crate::request::{Query, parse_json};
use crate::state::Api;

/// The path at which a node reports its part of the groups.
pub(crate) const LOCAL: &str = "/api/local/consumer-groups";
/// The path at which a node reports the topics that those groups read.
pub(crate) const LOCAL_TOPICS: &str = "/api/local/consumer-group-topics";

/// Fields of the body that resets a group.
pub(crate) const RESET: &[Field] = &[
    required("to", Kind::Any, r#""earliest", "latest", {"offset": N} or {"time": MILLISECONDS_SINCE_1970}"#),
    optional("topic", Kind::Text, "a stream or super stream; default: every stream in which the group has an offset"),
    optional("partition", Kind::Number, "only this partition of the topic"),
    optional("dry_run", Kind::Flag, "return the new offsets without storing them"),
];

/// Query parameters of a deletion.
pub(crate) const DELETE: &[Field] = &[optional("topic", Kind::Text, "only the offsets in this stream or super stream")];

type Named = Path<(String, String)>;

fn filter(api: &Api, user: &User, vhost: Option<&str>, name: Option<&str>) -> Filter {
    let catalog = api.cluster.catalog();
    let vhosts = catalog.vhosts().map(|(name, _)| name).filter(|name| vhost.is_none_or(|vhost| vhost == *name));
    let vhosts = vhosts.filter(|vhost| user.sees(&catalog, vhost)).map(str::to_owned).collect();
    Filter { vhosts, name: name.map(str::to_owned) }
}

async fn here(api: &Api, filter: &Filter) -> Report {
    Report::local(&*api.cluster, &*api.queues, api.clients.registry(), filter).await
}

pub(crate) async fn local(user: User, api: Api, uri: Uri) -> Json<Report> {
    let query = Query::parse(uri.query());
    Json(here(&api, &filter(&api, &user, query.raw("vhost"), query.raw("name"))).await)
}

async fn topics_here(api: &Api) -> GroupTopics {
    let vhosts = api.cluster.catalog().vhosts().map(|(name, _)| name.to_owned()).collect();
    let report = here(api, &Filter { vhosts, name: None }).await;
    report.topics(&api.cluster.catalog())
}

pub(crate) async fn local_topics(api: Api) -> Json<GroupTopics> {
    Json(topics_here(&api).await)
}

/// The topics that groups read anywhere in the cluster. The leader of a partition without a commit cannot know them
/// from its own streams. The previous answer stands in for a live node that does not answer, so that lag does not vanish.
pub(crate) async fn topics(api: &Api, user: Option<&User>) -> GroupTopics {
    let is_needed = {
        let me = Some(api.cluster.process());
        let catalog = api.cluster.catalog();
        catalog.supports(Capability::StreamState)
            && catalog.queues().any(|(_, it)| it.assignment.leader == me && it.is_stream())
    };
    if !is_needed {
        return GroupTopics::new();
    }
    let ask = async {
        let authorization = user.map_or("", |user| &user.authorization);
        let responses = api.peers.get_all(authorization, LOCAL_TOPICS, topics_here(api)).await;
        let mut last = api.listings.last_group_topics.lock();
        let current = responses.into_iter().filter_map(|(node, response)| match response {
            Ok(topics) => Some((node, topics)),
            Err(PeerError::Down) => None,
            Err(_) => last.remove_entry(&node),
        });
        let current: BTreeMap<_, _> = current.collect();
        *last = current;
        last.values().flatten().cloned().collect()
    };
    api.listings.group_topics.get(ask).await
}

/// Asks every node for its part of the groups.
pub(crate) async fn ask(api: &Api, user: &User, vhost: Option<&str>, name: Option<&str>) -> Responses<Report> {
    // Nodes of earlier releases store no offsets, and lack the route.
    if !api.cluster.catalog().supports(Capability::StreamState) {
        return Responses::new();
    }
    let fields = [("vhost", vhost), ("name", name)].into_iter().filter_map(|(key, value)| Some((key, value?)));
    let path = format!("{LOCAL}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish());
    api.peers.get_all(&user.authorization, &path, here(api, &filter(api, user, vhost, name))).await
}

/// Fails if a live node does not answer: a lag that silently lacks partitions would look healthy.
async fn gather(api: &Api, user: &User, vhost: Option<&str>, name: Option<&str>) -> ApiResult<Vec<ConsumerGroup>> {
    let responses = ask(api, user, vhost, name).await;
    let catalog = api.cluster.catalog();
    let mut reports = Vec::new();
    for (node, response) in responses {
        match response {
            Ok(report) => reports.push(report),
            Err(PeerError::Down) => {}
            Err(error) => {
                let node = node_name(&catalog, node);
                return Err(ApiError::unavailable(format!("cannot list consumer groups: {node} {error}; try again")));
            }
        }
    }
    Ok(groups::assemble(&catalog, &reports))
}

/// The group, which is empty if it has neither offsets nor members.
async fn find(api: &Api, user: &User, vhost: String, name: String) -> ApiResult<ConsumerGroup> {
    let found = gather(api, user, Some(&vhost), Some(&name)).await?.pop();
    Ok(found.unwrap_or(ConsumerGroup { vhost, name, ..ConsumerGroup::default() }))
}

pub(crate) async fn list(user: User, api: Api, list: Listing) -> ApiResult {
    list.answer(gather(&api, &user, None, None).await?.iter().map(|group| json!(group)).collect())
}

pub(crate) async fn of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    list.answer(gather(&api, &user, Some(&vhost), None).await?.iter().map(|group| json!(group)).collect())
}

pub(crate) async fn one(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<Json<ConsumerGroup>> {
    let found = gather(&api, &user, Some(&vhost), Some(&name)).await?.pop();
    found.map(Json).ok_or_else(|| ApiError::missing(format!("no consumer group '{name}' in vhost '{vhost}'")))
}

fn streams(api: &Api, user: &User, vhost: &str) -> Streams {
    Streams::for_user(api.clients.clone(), &crate::handlers::messages::PROTOCOL, user.access(vhost))
}

pub(crate) async fn reset(
    user: User,
    api: Api,
    Path((vhost, name)): Named,
    bytes: Bytes,
) -> ApiResult<Json<Vec<OffsetChange>>> {
    let GroupReset { to, topic, partition, dry_run } = parse_json(&bytes)?;
    let group = find(&api, &user, vhost, name).await?;
    let selected = groups::select(&api.cluster.catalog(), &group, topic.as_deref(), partition)?;
    Ok(Json(groups::reset(&streams(&api, &user, &group.vhost), &group, &selected, to, dry_run).await?))
}

pub(crate) async fn delete(user: User, api: Api, Path((vhost, name)): Named, uri: Uri) -> ApiResult<StatusCode> {
    let group = find(&api, &user, vhost, name).await?;
    let selected = groups::select(&api.cluster.catalog(), &group, Query::parse(uri.query()).raw("topic"), None)?;
    groups::delete(&streams(&api, &user, &group.vhost), &group, &selected).await?;
    Ok(StatusCode::NO_CONTENT)
}
