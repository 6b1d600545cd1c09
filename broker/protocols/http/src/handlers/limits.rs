//! Limits of virtual hosts and users, in RabbitMQ's JSON: `{"max-connections": 5}`. Limits that a
//! request does not name stay as they are; a negative number removes a limit.

use axum::body::Bytes;
use axum::extract::{Path, State as Shared};
use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Map, Value, json};
use warren_broker::authorization::Tag;
use warren_catalog::{Command, UserLimits, VhostLimits};
use warren_definitions::fields::{Body, Field, Kind, optional, required};
use warren_definitions::limits::{amend_user, amend_vhost, of_user, of_vhost};

use crate::auth::User;
use crate::error::ApiError;
use crate::listing::Listing;
use crate::state::Api;

/// Fields of the body that sets one limit.
pub(crate) const PUT: &[Field] = &[required("value", Kind::Any, "a number; a negative one removes the limit")];

/// Fields of the body that sets several limits of a virtual host.
pub(crate) const PUT_VHOST: &[Field] = &[
    optional("max-connections", Kind::Number, "client connections across all nodes"),
    optional("max-queues", Kind::Number, "queues"),
];

/// Fields of the body that sets several limits of a user.
pub(crate) const PUT_USER: &[Field] = &[
    optional("max-connections", Kind::Number, "client connections across all nodes"),
    optional("max-channels", Kind::Number, "channels across all nodes"),
];

/// Parses a body of limits. It keeps all keys, so that unknown ones are rejected.
fn named(bytes: &[u8]) -> Result<Map<String, Value>, ApiError> {
    serde_json::from_slice(bytes).map_err(|error| ApiError::bad_request(format!("not_json: {error}")))
}

fn one(name: String, value: Value) -> Map<String, Value> {
    [(name, value)].into_iter().collect()
}

pub(crate) async fn vhosts(user: User, Shared(api): Shared<Api>, list: Listing) -> Result<Response, ApiError> {
    list.answer(vhost_rows(&api, &user, None))
}

fn vhost_rows(api: &Api, user: &User, only: Option<&str>) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    let vhosts =
        catalog.vhosts().filter(|(name, _)| only.is_none_or(|only| only == *name) && user.sees(&catalog, name));
    let limits = vhosts.map(|(name, vhost)| (name, of_vhost(&vhost.limits))).filter(|(_, limits)| !limits.is_empty());
    limits.map(|(vhost, value)| json!({"vhost": vhost, "value": value})).collect()
}

pub(crate) async fn vhost(
    user: User,
    Shared(api): Shared<Api>,
    Path(name): Path<String>,
    list: Listing,
) -> Result<Response, ApiError> {
    list.answer(vhost_rows(&api, &user, Some(&name)))
}

pub(crate) async fn users(user: User, Shared(api): Shared<Api>, list: Listing) -> Result<Response, ApiError> {
    list.answer(user_rows(&api, (!user.is_monitor()).then_some(user.name.as_str())))
}

fn user_rows(api: &Api, only: Option<&str>) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    let users = catalog.users().filter(|(name, _)| only.is_none_or(|only| only == *name));
    let limits = users.map(|(name, user)| (name, of_user(&user.limits))).filter(|(_, limits)| !limits.is_empty());
    limits.map(|(user, value)| json!({"user": user, "value": value})).collect()
}

pub(crate) async fn user(
    user: User,
    Shared(api): Shared<Api>,
    Path(name): Path<String>,
    list: Listing,
) -> Result<Response, ApiError> {
    if name != user.name {
        user.require(Tag::Monitoring)?;
    }
    if api.cluster.catalog().user(&name).is_none() {
        return Err(ApiError::missing(format!("no user '{name}'")));
    }
    list.answer(user_rows(&api, Some(&name)))
}

/// Changes limits of a virtual host by name.
pub(crate) async fn limit(
    api: &Api,
    by: &str,
    name: String,
    wanted: &Map<String, Value>,
) -> Result<StatusCode, ApiError> {
    let known = api.cluster.catalog().vhost(&name).map(|vhost| vhost.limits);
    let mut limits = known.map_err(|_| ApiError::not_found("vhost_not_found"))?;
    amend_vhost(wanted, &mut limits)?;
    api.cluster.propose(by, Command::LimitVhost { name, limits }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn limit_of_user(api: &Api, by: &str, name: String, wanted: &Map<String, Value>) -> Result<StatusCode, ApiError> {
    let known = api.cluster.catalog().user(&name).map(|user| user.limits);
    let mut limits = known.ok_or_else(|| ApiError::bad_request(format!("no_such_user: {name}")))?;
    amend_user(wanted, &mut limits)?;
    api.cluster.propose(by, Command::LimitUser { name, limits }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn limit_vhost(
    user: User,
    Shared(api): Shared<Api>,
    Path(name): Path<String>,
    bytes: Bytes,
) -> Result<StatusCode, ApiError> {
    limit(&api, &user.name, name, &named(&bytes)?).await
}

pub(crate) async fn limit_vhost_by(
    user: User,
    Shared(api): Shared<Api>,
    Path((name, limited)): Path<(String, String)>,
    bytes: Bytes,
) -> Result<StatusCode, ApiError> {
    let value = Body::read(&bytes, PUT)?.any("value");
    limit(&api, &user.name, name, &one(limited, value)).await
}

pub(crate) async fn free_vhost(
    user: User,
    Shared(api): Shared<Api>,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    api.cluster.propose(&user.name, Command::LimitVhost { name, limits: VhostLimits::default() }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The change that removes one limit. For an unknown limit it is empty, so the request succeeds.
fn lifted(name: String, known: &[Field]) -> Map<String, Value> {
    if known.iter().any(|field| field.name == name) { one(name, (-1).into()) } else { Map::new() }
}

pub(crate) async fn free_vhost_of(
    user: User,
    Shared(api): Shared<Api>,
    Path((name, limited)): Path<(String, String)>,
) -> Result<StatusCode, ApiError> {
    limit(&api, &user.name, name, &lifted(limited, PUT_VHOST)).await
}

pub(crate) async fn limit_user(
    user: User,
    Shared(api): Shared<Api>,
    Path(name): Path<String>,
    bytes: Bytes,
) -> Result<StatusCode, ApiError> {
    limit_of_user(&api, &user.name, name, &named(&bytes)?).await
}

pub(crate) async fn limit_user_by(
    user: User,
    Shared(api): Shared<Api>,
    Path((name, limited)): Path<(String, String)>,
    bytes: Bytes,
) -> Result<StatusCode, ApiError> {
    let value = Body::read(&bytes, PUT)?.any("value");
    limit_of_user(&api, &user.name, name, &one(limited, value)).await
}

pub(crate) async fn free_user(
    user: User,
    Shared(api): Shared<Api>,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    api.cluster.propose(&user.name, Command::LimitUser { name, limits: UserLimits::default() }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn free_user_of(
    user: User,
    Shared(api): Shared<Api>,
    Path((name, limited)): Path<(String, String)>,
) -> Result<StatusCode, ApiError> {
    if api.cluster.catalog().user(&name).is_none() {
        return Err(ApiError::missing(format!("no user '{name}'")));
    }
    limit_of_user(&api, &user.name, name, &lifted(limited, PUT_USER)).await
}
