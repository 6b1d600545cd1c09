//! Runtime parameters: those of virtual hosts, such as shovels and upstreams, and the cluster's
//! own.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::{Path, State as Shared};
use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Map, Value, json};
use warren_broker::authorization::Tag;
use warren_broker::owned::Owned;
use warren_broker::{standby, vhosts};
use warren_catalog::{Command, ParameterKey, State};

use super::access::User;
use super::fields::{Body, Field, Kind, must};
use super::listing::Listing;
use super::{Api, ApiError, limits, policies};

/// Fields of the body that sets a parameter.
pub(super) const PUT: &[Field] = &[must("value", Kind::Any, "the component's settings")];

/// Fields of the body that renames the cluster.
pub(super) const RENAME: &[Field] = &[must("name", Kind::Text, "the cluster's display name")];

/// The component of the cluster's own parameters, which belong to no virtual host.
const GLOBAL: &str = "global";
/// The component of the limits of virtual hosts in RabbitMQ.
pub(super) const VHOST_LIMITS: &str = "vhost-limits";
/// The parameter that holds the cluster's name.
pub(super) const CLUSTER_NAME: &str = "cluster_name";
const CLUSTER_ID: &str = "internal_cluster_id";

fn row(component: &str, vhost: &str, name: &str, value: &Value) -> Value {
    json!({"component": component, "vhost": vhost, "name": name, "value": value})
}

/// The parameters that RabbitMQ shows. Limits and operators' policies are among them, other
/// policies are not. Those of links have the additional field `owner`.
pub(super) fn all(catalog: &State) -> Vec<Value> {
    let hidden = [GLOBAL, standby::COMPONENT, vhosts::COMPONENT, policies::COMPONENT, policies::OPERATORS];
    let kept = catalog.parameters().iter().filter(|(key, _)| !hidden.contains(&key.component.as_str()));
    let parsed = kept.map(|(key, stored)| {
        let Owned { owner, value } = Owned::parse(stored);
        let mut row = row(&key.component, &key.vhost, &key.name, &value);
        if let Some(owner) = owner {
            row["owner"] = json!(owner);
        }
        row
    });
    let limits = catalog.vhosts().map(|(name, vhost)| (name, limits::of_vhost(&vhost.limits)));
    let limits = limits.filter(|(_, limits)| !limits.is_empty());
    let limits = limits.map(|(vhost, limits)| row(VHOST_LIMITS, vhost, "limits", &json!(limits)));
    let policies = policies::rows(catalog, true).into_iter().map(|policy| {
        let value: Map<String, Value> = ["pattern", "definition", "priority", "apply-to"]
            .map(|key| (key.to_owned(), policy[key].clone()))
            .into_iter()
            .collect();
        let text = |key: &str| policy[key].as_str().unwrap_or_default().to_owned();
        row(policies::OPERATORS, &text("vhost"), &text("name"), &Value::Object(value))
    });
    let mut rows: Vec<Value> = parsed.chain(limits).chain(policies).collect();
    rows.sort_by_key(|row| ["component", "vhost", "name"].map(|key| row[key].as_str().unwrap_or_default().to_owned()));
    rows
}

fn some(api: &Api, user: &User, component: Option<&str>, vhost: Option<&str>) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    let is = |row: &Value, key: &str, wanted: Option<&str>| wanted.is_none_or(|wanted| row[key] == wanted);
    let rows = all(&catalog).into_iter().filter(|row| is(row, "component", component) && is(row, "vhost", vhost));
    let mut rows: Vec<Value> =
        rows.filter(|row| user.sees(&catalog, row["vhost"].as_str().unwrap_or_default())).collect();
    // An owner's token may have scopes that name other virtual hosts. The status of links shows the name.
    rows.iter_mut().filter_map(Value::as_object_mut).for_each(|row| drop(row.remove("owner")));
    rows
}

pub(super) async fn list(user: User, Shared(api): Shared<Api>, list: Listing) -> Result<Response, ApiError> {
    list.answer(some(&api, &user, None, None))
}

pub(super) async fn of_component(
    user: User,
    Shared(api): Shared<Api>,
    Path(component): Path<String>,
    list: Listing,
) -> Result<Response, ApiError> {
    list.answer(some(&api, &user, Some(&component), None))
}

pub(super) async fn of_vhost(
    user: User,
    Shared(api): Shared<Api>,
    Path((component, vhost)): Path<(String, String)>,
    list: Listing,
) -> Result<Response, ApiError> {
    list.answer(some(&api, &user, Some(&component), Some(&vhost)))
}

/// Path parameters: component, vhost, name.
type Named = Path<(String, String, String)>;

pub(super) async fn one(
    user: User,
    Shared(api): Shared<Api>,
    Path((component, vhost, name)): Named,
    list: Listing,
) -> Result<Response, ApiError> {
    let found = some(&api, &user, Some(&component), Some(&vhost)).into_iter().find(|row| row["name"] == name.as_str());
    Ok(list.one(found.ok_or_else(|| ApiError::missing(format!("no parameter '{name}'")))?))
}

pub(super) async fn set(
    user: User,
    Shared(api): Shared<Api>,
    Path((component, vhost, name)): Named,
    bytes: Bytes,
) -> Result<StatusCode, ApiError> {
    let value = Body::read(&bytes, PUT)?.any("value");
    let status = |is_new| if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    if component == VHOST_LIMITS {
        user.require(Tag::Administrator)?;
        let is_new = api.cluster.catalog().vhost(&vhost).is_ok_and(|vhost| limits::of_vhost(&vhost.limits).is_empty());
        let wanted = value.as_object().ok_or_else(|| ApiError::bad_request("limits must be an object"))?;
        limits::limit(&api, &user.name, vhost, wanted).await?;
        return Ok(status(is_new));
    }
    if [policies::COMPONENT, policies::OPERATORS].contains(&component.as_str()) {
        return Err(ApiError::bad_request("policies may not be set using this method"));
    }
    let key = ParameterKey { component, vhost, name };
    let invalid = |reason: String| ApiError::bad_request(format!("Validation failed\n\n{reason}\n"));
    warren_links::check(api.cluster.cluster(), &key, &value).map_err(invalid)?;
    let (is_new, value) = {
        let (catalog, owner) = (api.cluster.catalog(), user.principal());
        let authorized = warren_links::authorize(&catalog, api.cluster.loopback_users(), owner, &key, &value);
        // RabbitMQ reports this as a failed validation, too.
        authorized.map_err(|refusal| invalid(refusal.to_string()))?;
        (catalog.parameters().get(&key).is_none(), Owned { owner: Some(owner.clone()), value }.to_stored(&catalog))
    };
    api.cluster.propose(&user.name, Command::SetParameter { key, value }).await?;
    Ok(status(is_new))
}

pub(super) async fn clear(
    user: User,
    Shared(api): Shared<Api>,
    Path((component, vhost, name)): Named,
) -> Result<StatusCode, ApiError> {
    if component == VHOST_LIMITS {
        user.require(Tag::Administrator)?;
        let lifted = limits::PUT_VHOST.iter().map(|limit| (limit.name.to_owned(), (-1).into())).collect();
        return limits::limit(&api, &user.name, vhost, &lifted).await;
    }
    let key = ParameterKey { component, vhost, name };
    let is_own =
        [GLOBAL, vhosts::COMPONENT, policies::COMPONENT, policies::OPERATORS].contains(&key.component.as_str());
    if is_own || api.cluster.catalog().parameters().get(&key).is_none() {
        return Err(ApiError::missing(format!("no parameter '{}'", key.name)));
    }
    // Other components hold an administrator's decisions, such as the drain of a site.
    if !warren_links::COMPONENTS.contains(&key.component.as_str()) {
        user.require(Tag::Administrator)?;
    }
    api.cluster.propose(&user.name, Command::ClearParameter { key }).await?;
    Ok(StatusCode::NO_CONTENT)
}

// The cluster's own parameters.

pub(super) fn global_key(name: &str) -> ParameterKey {
    ParameterKey { component: GLOBAL.to_owned(), vhost: String::new(), name: name.to_owned() }
}

/// All parameters of the cluster. Its name and its id are always among them.
pub(super) fn globals(catalog: &State, configured: &str) -> BTreeMap<String, Value> {
    let own = [(CLUSTER_NAME.to_owned(), configured.into()), (CLUSTER_ID.to_owned(), cluster_id(catalog).into())];
    let set = catalog.parameters().of(GLOBAL).filter(|(key, _)| key.vhost.is_empty());
    let set = set.map(|(key, value)| (key.name.clone(), serde_json::from_str(value).unwrap_or_default()));
    own.into_iter().chain(set).collect()
}

/// The cluster's id for programs, which never changes.
pub(super) fn cluster_id(catalog: &State) -> String {
    format!("rabbitmq-cluster-id-{}", catalog.cluster().unwrap_or_default())
}

/// The cluster's name for people, which can be changed.
pub(super) fn cluster_name(api: &Api) -> String {
    let globals = globals(&api.cluster.catalog(), api.cluster.cluster());
    globals.get(CLUSTER_NAME).and_then(Value::as_str).unwrap_or_default().to_owned()
}

pub(super) async fn list_global(Shared(api): Shared<Api>, list: Listing) -> Result<Response, ApiError> {
    let globals = globals(&api.cluster.catalog(), api.cluster.cluster());
    list.answer(globals.into_iter().map(|(name, value)| json!({"name": name, "value": value})).collect())
}

pub(super) async fn one_global(
    Shared(api): Shared<Api>,
    Path(name): Path<String>,
    list: Listing,
) -> Result<Response, ApiError> {
    let value = globals(&api.cluster.catalog(), api.cluster.cluster()).remove(&name);
    let value = value.ok_or_else(|| ApiError::missing(format!("no global parameter '{name}'")))?;
    Ok(list.one(json!({"name": name, "value": value})))
}

pub(super) async fn set_global(
    user: User,
    Shared(api): Shared<Api>,
    Path(name): Path<String>,
    bytes: Bytes,
) -> Result<StatusCode, ApiError> {
    put_global(&api, &user.name, &name, &Body::read(&bytes, PUT)?.any("value")).await
}

/// Sets a parameter of the cluster; returns status 201 if it is new.
pub(super) async fn put_global(api: &Api, by: &str, name: &str, value: &Value) -> Result<StatusCode, ApiError> {
    if name == CLUSTER_ID {
        return Err(ApiError::bad_request("the cluster's id cannot be changed"));
    }
    let key = global_key(name);
    {
        let catalog = api.cluster.catalog();
        if catalog.version() < 2 {
            return Err(ApiError::bad_request("global parameters require all nodes to run this version of Warren"));
        }
    }
    let is_new = !globals(&api.cluster.catalog(), api.cluster.cluster()).contains_key(name);
    api.cluster.propose(by, Command::SetParameter { key, value: value.to_string() }).await?;
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

pub(super) async fn clear_global(
    user: User,
    Shared(api): Shared<Api>,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    let key = global_key(&name);
    let is_set = api.cluster.catalog().parameters().get(&key).is_some();
    if !is_set && name != CLUSTER_NAME {
        return Err(ApiError::missing(format!("no global parameter '{name}'")));
    }
    if is_set {
        api.cluster.propose(&user.name, Command::ClearParameter { key }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn name(Shared(api): Shared<Api>, list: Listing) -> Response {
    list.one(json!({"name": cluster_name(&api)}))
}

pub(super) async fn rename(user: User, Shared(api): Shared<Api>, bytes: Bytes) -> Result<StatusCode, ApiError> {
    let body = Body::read(&bytes, RENAME)?;
    put_global(&api, &user.name, CLUSTER_NAME, &body.text_or_empty("name").into()).await?;
    Ok(StatusCode::NO_CONTENT)
}
