//! Limits of virtual hosts and users, in RabbitMQ's JSON: `{"max-connections": 5}`. Limits that a
//! request does not name stay as they are; a negative number removes a limit.

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use serde_json::{Map, Value, json};
use warren_broker::authorization::Tag;
use warren_broker::catalog::update::update;
use warren_catalog::{Command, Quota, State, Subject, Tenant, UserLimits, VhostLimits};
use warren_definitions::fields::{Body, Field, Kind, optional, required};
use warren_definitions::limits::{amend_user, amend_vhost, of_user, of_vhost};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::listing::Listing;
use crate::state::Api;

/// Fields of the body that sets one limit.
pub(crate) const PUT: &[Field] = &[required("value", Kind::Any, "a number; a negative one removes the limit")];

/// Fields of the body that sets several limits of a virtual host.
pub(crate) const PUT_VHOST: &[Field] = &[
    optional("max-connections", Kind::Number, "client connections across all nodes"),
    optional("max-queues", Kind::Number, "queues"),
    optional(Quota::EXCHANGES, Kind::Number, "exchanges, not counting the predeclared ones"),
    optional(Quota::BINDINGS, Kind::Number, "bindings"),
    optional(Quota::PUBLISH_RATE, Kind::Number, "published messages per second across all nodes"),
    optional(Quota::PUBLISH_BYTE_RATE, Kind::Number, "published bytes per second across all nodes"),
    optional(Quota::STORED_BYTES, Kind::Number, "bytes in one replica of each queue"),
];

/// Fields of the body that sets several limits of a user.
pub(crate) const PUT_USER: &[Field] = &[
    optional("max-connections", Kind::Number, "client connections across all nodes"),
    optional("max-channels", Kind::Number, "channels across all nodes"),
    optional(Quota::PUBLISH_RATE, Kind::Number, "published messages per second across all nodes"),
    optional(Quota::PUBLISH_BYTE_RATE, Kind::Number, "published bytes per second across all nodes"),
];

/// Parses a body of limits. It keeps all keys, so that unknown ones are rejected.
fn named(bytes: &[u8]) -> ApiResult<Map<String, Value>> {
    serde_json::from_slice(bytes).map_err(|error| ApiError::bad_request(format!("not_json: {error}")))
}

fn one(name: String, value: Value) -> Map<String, Value> {
    [(name, value)].into_iter().collect()
}

/// Adds the cluster's use of each limit of the tenant's quota, if it has one.
fn with_usage(api: &Api, tenant: &Tenant, mut row: Value) -> Value {
    if let Some(report) = api.clients.registry().quotas().report(tenant) {
        row["usage"] = report.named().map(|(name, _, used)| (name, used)).collect();
    }
    row
}

pub(crate) async fn vhosts(user: User, api: Api, list: Listing) -> ApiResult {
    list.answer(vhost_rows(&api, &user, None))
}

fn vhost_rows(api: &Api, user: &User, only: Option<&str>) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    let vhosts =
        catalog.vhosts().filter(|(name, _)| only.is_none_or(|only| only == *name) && user.sees(&catalog, name));
    let limits = vhosts.map(|(name, vhost)| (name, of_vhost(&vhost.limits))).filter(|(_, limits)| !limits.is_empty());
    limits
        .map(|(vhost, value)| {
            with_usage(api, &Tenant::Vhost(vhost.to_owned()), json!({"vhost": vhost, "value": value}))
        })
        .collect()
}

pub(crate) async fn vhost(user: User, api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    list.answer(vhost_rows(&api, &user, Some(&name)))
}

pub(crate) async fn users(user: User, api: Api, list: Listing) -> ApiResult {
    list.answer(user_rows(&api, (!user.is_monitor()).then_some(user.name.as_str())))
}

fn user_rows(api: &Api, only: Option<&str>) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    let users = catalog.users().filter(|(name, _)| only.is_none_or(|only| only == *name));
    let limits = users.map(|(name, user)| (name, of_user(&user.limits))).filter(|(_, limits)| !limits.is_empty());
    limits
        .map(|(user, value)| with_usage(api, &Tenant::User(user.to_owned()), json!({"user": user, "value": value})))
        .collect()
}

pub(crate) async fn user(user: User, api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    if name != user.name {
        user.require(Tag::Monitoring)?;
    }
    require_user(&api, &name)?;
    list.answer(user_rows(&api, Some(&name)))
}

/// The limits of a virtual host or of a user.
pub(crate) trait Limits {
    /// The names of the limits.
    const FIELDS: &[Field];

    /// The part of the catalog that holds the limits of `name`.
    fn subject(name: String) -> Subject;

    /// The command that applies `wanted` to the current limits of `name`.
    fn amend(catalog: &State, name: String, wanted: &Map<String, Value>) -> ApiResult<Command>;

    /// The command that removes all limits.
    fn clear(name: String) -> Command;
}

impl Limits for VhostLimits {
    const FIELDS: &[Field] = PUT_VHOST;

    fn subject(name: String) -> Subject {
        Subject::VhostLimits(name)
    }

    fn amend(catalog: &State, name: String, wanted: &Map<String, Value>) -> ApiResult<Command> {
        let known = catalog.vhost(&name).map(|vhost| vhost.limits);
        let mut limits = known.map_err(|_| ApiError::not_found("vhost_not_found"))?;
        amend_vhost(wanted, &mut limits)?;
        catalog.check_quota(limits.quota)?;
        Ok(limits.command(name))
    }

    fn clear(name: String) -> Command {
        Command::LimitVhost { name, limits: Self::default() }
    }
}

impl Limits for UserLimits {
    const FIELDS: &[Field] = PUT_USER;

    fn subject(name: String) -> Subject {
        Subject::User(name)
    }

    fn amend(catalog: &State, name: String, wanted: &Map<String, Value>) -> ApiResult<Command> {
        let known = catalog.user(&name).map(|user| user.limits);
        let mut limits = known.ok_or_else(|| ApiError::bad_request(format!("no_such_user: {name}")))?;
        amend_user(wanted, &mut limits)?;
        catalog.check_quota(limits.quota)?;
        Ok(limits.command(name))
    }

    fn clear(name: String) -> Command {
        Command::LimitUser { name, limits: Self::default() }
    }
}

/// Changes the limits that `wanted` names, on behalf of the user `by`.
pub(crate) async fn change<L: Limits>(
    api: &Api,
    by: &str,
    name: String,
    wanted: &Map<String, Value>,
) -> ApiResult<StatusCode> {
    let plan = |catalog: &State| L::amend(catalog, name.clone(), wanted).map(Some);
    update(&*api.cluster, by, L::subject(name.clone()), plan).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn set<L: Limits>(
    user: User,
    api: Api,
    Path(name): Path<String>,
    bytes: Bytes,
) -> ApiResult<StatusCode> {
    change::<L>(&api, &user.name, name, &named(&bytes)?).await
}

pub(crate) async fn set_one<L: Limits>(
    user: User,
    api: Api,
    Path((name, limit)): Path<(String, String)>,
    bytes: Bytes,
) -> ApiResult<StatusCode> {
    let value = Body::read(&bytes, PUT)?.any("value");
    change::<L>(&api, &user.name, name, &one(limit, value)).await
}

pub(crate) async fn clear<L: Limits>(user: User, api: Api, Path(name): Path<String>) -> ApiResult<StatusCode> {
    api.cluster.propose(&user.name, L::clear(name)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes one limit. The request also succeeds for an unknown limit.
pub(crate) async fn clear_one<L: Limits>(
    user: User,
    api: Api,
    Path((name, limit)): Path<(String, String)>,
) -> ApiResult<StatusCode> {
    let is_known = L::FIELDS.iter().any(|field| field.name == limit);
    let wanted = if is_known { one(limit, (-1).into()) } else { Map::new() };
    change::<L>(&api, &user.name, name, &wanted).await
}

/// Like [`clear_one`], but an unknown user is status 404 here and 400 when a limit is set.
pub(crate) async fn clear_one_of_user(user: User, api: Api, path: Path<(String, String)>) -> ApiResult<StatusCode> {
    let Path((name, _)) = &path;
    require_user(&api, name)?;
    clear_one::<UserLimits>(user, api, path).await
}

fn require_user(api: &Api, name: &str) -> ApiResult<()> {
    api.cluster.catalog().user(name).map(|_| ()).ok_or_else(|| ApiError::missing(format!("no user '{name}'")))
}
