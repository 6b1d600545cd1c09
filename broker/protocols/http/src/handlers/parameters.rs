//! Runtime parameters: those of virtual hosts, such as shovels and upstreams, and the cluster's
//! own.

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Value, json};
use warren_broker::authorization::Tag;
use warren_broker::authorization::owned::Owned;
use warren_broker::catalog::vhosts;
use warren_broker::operations::OperationError;
use warren_catalog::{Capability, Command, ParameterKey, VhostLimits};
use warren_definitions::fields::{Body, Field, Kind, required};
use warren_definitions::parameters::{VHOST_LIMITS, all};
use warren_definitions::policies;
use warren_service::globals::{self, CLUSTER_ID, CLUSTER_NAME};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::limits;
use crate::listing::Listing;
use crate::state::Api;

/// Fields of the body that sets a parameter.
pub(crate) const PUT: &[Field] = &[required("value", Kind::Any, "the component's settings")];

/// Fields of the body that renames the cluster.
pub(crate) const RENAME: &[Field] = &[required("name", Kind::Text, "the cluster's display name")];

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

pub(crate) async fn list(user: User, api: Api, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, None, None))
}

pub(crate) async fn of_component(user: User, api: Api, Path(component): Path<String>, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, Some(&component), None))
}

pub(crate) async fn of_vhost(
    user: User,
    api: Api,
    Path((component, vhost)): Path<(String, String)>,
    list: Listing,
) -> ApiResult {
    list.answer(some(&api, &user, Some(&component), Some(&vhost)))
}

/// Path parameters: component, vhost, name.
type Named = Path<(String, String, String)>;

pub(crate) async fn one(user: User, api: Api, Path((component, vhost, name)): Named, list: Listing) -> ApiResult {
    let found = some(&api, &user, Some(&component), Some(&vhost)).into_iter().find(|row| row["name"] == name.as_str());
    Ok(list.one(found.ok_or_else(|| ApiError::missing(format!("no parameter '{name}'")))?))
}

pub(crate) async fn set(
    user: User,
    api: Api,
    Path((component, vhost, name)): Named,
    bytes: Bytes,
) -> ApiResult<StatusCode> {
    let value = Body::read(&bytes, PUT)?.any("value");
    let status = |is_new| if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    if component == VHOST_LIMITS {
        user.require(Tag::Administrator)?;
        let is_new = api
            .cluster
            .catalog()
            .vhost(&vhost)
            .is_ok_and(|vhost| warren_definitions::limits::of_vhost(&vhost.limits).is_empty());
        let wanted = value.as_object().ok_or_else(|| ApiError::bad_request("limits must be an object"))?;
        limits::change::<VhostLimits>(&api, &user.name, vhost, wanted).await?;
        return Ok(status(is_new));
    }
    if [policies::COMPONENT, policies::OPERATORS].contains(&component.as_str()) {
        return Err(ApiError::bad_request("policies may not be set using this method"));
    }
    let key = ParameterKey { component, vhost, name };
    let invalid = |reason: String| ApiError::bad_request(format!("Validation failed\n\n{reason}\n"));
    warren_links::check(api.cluster.configured_name(), &key, &value).map_err(|error| invalid(error.to_string()))?;
    let owner = user.principal().for_link(&api.cluster.catalog(), api.cluster.backends());
    let loopback_users = &api.clients.settings().loopback_users;
    let authorize = || warren_links::authorize(&api.cluster.catalog(), loopback_users, &owner, &key, &value);
    // RabbitMQ reports this as a failed validation, too.
    owner.resolve(authorize).await.map_err(|error| match error {
        OperationError::BackendUnavailable(_) => error.into(),
        refusal => invalid(refusal.to_string()),
    })?;
    let (is_new, value) = {
        let catalog = api.cluster.catalog();
        (catalog.parameters().get(&key).is_none(), Owned { owner: Some(owner), value }.to_stored(&catalog))
    };
    api.cluster.propose(&user.name, Command::SetParameter { key, value }).await?;
    Ok(status(is_new))
}

pub(crate) async fn clear(user: User, api: Api, Path((component, vhost, name)): Named) -> ApiResult<StatusCode> {
    if component == VHOST_LIMITS {
        user.require(Tag::Administrator)?;
        let lifted = limits::PUT_VHOST.iter().map(|limit| (limit.name.to_owned(), (-1).into())).collect();
        return limits::change::<VhostLimits>(&api, &user.name, vhost, &lifted).await;
    }
    let key = ParameterKey { component, vhost, name };
    let is_own = [
        globals::COMPONENT,
        vhosts::COMPONENT,
        policies::COMPONENT,
        policies::OPERATORS,
        warren_catalog::pause::COMPONENT,
        warren_catalog::links::SHOVEL_POSITION,
    ]
    .contains(&key.component.as_str());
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

pub(crate) async fn list_global(api: Api, list: Listing) -> ApiResult {
    let globals = globals::all(&api.cluster.catalog(), api.cluster.configured_name());
    list.answer(globals.into_iter().map(|(name, value)| json!({"name": name, "value": value})).collect())
}

pub(crate) async fn one_global(api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    let value = globals::all(&api.cluster.catalog(), api.cluster.configured_name()).remove(&name);
    let value = value.ok_or_else(|| ApiError::missing(format!("no global parameter '{name}'")))?;
    Ok(list.one(json!({"name": name, "value": value})))
}

pub(crate) async fn set_global(user: User, api: Api, Path(name): Path<String>, bytes: Bytes) -> ApiResult<StatusCode> {
    put_global(&api, &user.name, &name, &Body::read(&bytes, PUT)?.any("value")).await
}

/// Sets a parameter of the cluster; returns status 201 if it is new.
pub(crate) async fn put_global(api: &Api, by: &str, name: &str, value: &Value) -> ApiResult<StatusCode> {
    if name == CLUSTER_ID {
        return Err(ApiError::bad_request("the cluster's id cannot be changed"));
    }
    let key = globals::key(name);
    {
        let catalog = api.cluster.catalog();
        if !catalog.supports(Capability::GlobalParameters) {
            return Err(ApiError::bad_request("global parameters require all nodes to run this version of Warren"));
        }
    }
    let is_new = !globals::all(&api.cluster.catalog(), api.cluster.configured_name()).contains_key(name);
    api.cluster.propose(by, Command::SetParameter { key, value: value.to_string() }).await?;
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

pub(crate) async fn clear_global(user: User, api: Api, Path(name): Path<String>) -> ApiResult<StatusCode> {
    let key = globals::key(&name);
    let is_set = api.cluster.catalog().parameters().get(&key).is_some();
    if !is_set && name != CLUSTER_NAME {
        return Err(ApiError::missing(format!("no global parameter '{name}'")));
    }
    if is_set {
        api.cluster.propose(&user.name, Command::ClearParameter { key }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn name(api: Api, list: Listing) -> Response {
    list.one(json!({"name": globals::cluster_name(&*api.cluster)}))
}

pub(crate) async fn rename(user: User, api: Api, bytes: Bytes) -> ApiResult<StatusCode> {
    let body = Body::read(&bytes, RENAME)?;
    put_global(&api, &user.name, CLUSTER_NAME, &body.text_or_empty("name").into()).await?;
    Ok(StatusCode::NO_CONTENT)
}
