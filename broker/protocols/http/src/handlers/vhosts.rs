//! Virtual hosts.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use serde_json::{Map, Value, json};
use warren_broker::catalog::update::update;
use warren_broker::catalog::vhosts::Metadata;
use warren_catalog::{Command, Permissions, State};
use warren_definitions::fields::Body;
use warren_definitions::{limits, vhosts};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::queues::EXCLUDE_STREAMS;
use crate::handlers::{nodes, overview};
use crate::listing::Listing;
use crate::request::Query;
use crate::state::Api;

/// A virtual host without its message counts.
fn declared(catalog: &State, name: &str, nodes: &Value) -> Map<String, Value> {
    let Metadata { description, tags, default_queue_type, tracing, protected } = Metadata::of(catalog, name);
    let kind = default_queue_type.unwrap_or_else(|| "classic".to_owned());
    let limits = catalog.vhost(name).map(|vhost| limits::of_vhost(&vhost.limits)).unwrap_or_default();
    let row = json!({
        "name": name, "description": description, "tags": tags, "default_queue_type": kind, "tracing": tracing,
        "protected_from_deletion": protected, "cluster_state": nodes, "limits": limits,
        "metadata": {"description": description, "tags": tags, "default_queue_type": kind},
    });
    if let Value::Object(row) = row { row } else { Map::new() }
}

async fn rows(api: &Api, user: &User, only: Option<&str>, with_stats: bool, excludes_streams: bool) -> Vec<Value> {
    let counted = if with_stats { overview::vhosts(api, user, excludes_streams).await } else { BTreeMap::new() };
    let nodes = api.cluster.nodes();
    let state = |alive| if alive { "running" } else { "nodedown" };
    let nodes: Map<String, Value> = nodes.into_iter().map(|node| (node.name, state(node.alive).into())).collect();
    let nodes = Value::Object(nodes);
    let catalog = api.cluster.catalog();
    let wanted = catalog.vhosts().map(|(name, _)| name).filter(|name| only.is_none_or(|only| only == *name));
    let seen = wanted.filter(|name| user.sees(&catalog, name));
    let rows = seen.map(|name| {
        let mut row = declared(&catalog, name, &nodes);
        row.extend(counted.get(name).cloned().unwrap_or_default());
        Value::Object(row)
    });
    rows.collect()
}

pub(crate) async fn list(user: User, api: Api, uri: Uri, list: Listing) -> ApiResult {
    let query = Query::parse(uri.query());
    list.answer(rows(&api, &user, None, !query.flag("disable_stats"), query.flag(EXCLUDE_STREAMS)).await)
}

pub(crate) async fn one(user: User, api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    let row = rows(&api, &user, Some(&name), true, false).await.pop();
    Ok(list.one(row.ok_or_else(|| ApiError::missing(format!("vhost {name} not found")))?))
}

pub(crate) async fn put(user: User, api: Api, Path(name): Path<String>, bytes: Bytes) -> ApiResult<StatusCode> {
    let is_new = make(&api, &user, &name, &Body::read(&bytes, vhosts::FIELDS)?).await?;
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

/// Creates a virtual host or changes its metadata, and returns whether it is new. The creator of a
/// new one gets all permissions there.
pub(crate) async fn make(api: &Api, user: &User, name: &str, body: &Body) -> ApiResult<bool> {
    let is_new = api.cluster.catalog().vhost(name).is_err();
    // An invalid request must not create the virtual host.
    vhosts::read(body, &Metadata::default())?;
    api.cluster.propose(&user.name, Command::PutVhost { name: name.to_owned() }).await?;
    let plan = |catalog: &State| {
        let before = Metadata::of(catalog, name);
        let metadata = vhosts::read(body, &before)?;
        Ok::<_, ApiError>((metadata != before).then(|| metadata.keep(name)))
    };
    update(&*api.cluster, &user.name, Metadata::subject(name), plan).await?;
    // An access token carries its own permissions.
    if is_new && user.is_internal() {
        let permissions = Permissions::all();
        let maker = user.name.clone();
        let vhost = name.to_owned();
        api.cluster.propose(&user.name, Command::SetPermissions { user: maker, vhost, permissions }).await?;
    }
    Ok(is_new)
}

pub(crate) async fn delete(user: User, api: Api, Path(name): Path<String>) -> ApiResult<StatusCode> {
    let plan = |catalog: &State| {
        catalog.vhost(&name).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
        if Metadata::of(catalog, &name).protected {
            let reason = format!("vhost '{name}' is protected from deletion");
            return Err(ApiError::new(StatusCode::PRECONDITION_FAILED, "precondition_failed", reason));
        }
        Ok(Some(Command::DeleteVhost { name: name.clone() }))
    };
    update(&*api.cluster, &user.name, Metadata::subject(&name), plan).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn protect(api: &Api, by: &str, name: &str, protected: bool) -> ApiResult<StatusCode> {
    let plan = |catalog: &State| {
        catalog.vhost(name).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
        Ok::<_, ApiError>(Some(Metadata { protected, ..Metadata::of(catalog, name) }.keep(name)))
    };
    update(&*api.cluster, by, Metadata::subject(name), plan).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn guard(user: User, api: Api, Path(name): Path<String>) -> ApiResult<StatusCode> {
    protect(&api, &user.name, &name, true).await
}

pub(crate) async fn release(user: User, api: Api, Path(name): Path<String>) -> ApiResult<StatusCode> {
    protect(&api, &user.name, &name, false).await
}

/// Only checks that the vhost and the node exist: virtual hosts run whenever their node does.
pub(crate) async fn start(api: Api, Path((name, node)): Path<(String, String)>) -> ApiResult<StatusCode> {
    let catalog = api.cluster.catalog();
    let is_there = catalog.vhost(&name).is_ok() && nodes::find(&catalog, &node).is_some();
    match is_there {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(ApiError::bad_request(format!("there is no vhost '{name}' on a node '{node}'"))),
    }
}
