//! Routes for single policies, as in RabbitMQ's API.

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use serde_json::Value;
use warren_broker::authorization::Tag;
use warren_catalog::State;
use warren_definitions::fields::Body;
use warren_definitions::policies::{self, FIELDS, Wanted, rows};
use warren_http_client::model::PolicyDiff;
use warren_policy::Policy;
use warren_policy_file::{Others, is_privileged};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::policy_file;
use crate::listing::Listing;
use crate::state::Api;

fn some(api: &Api, user: &User, operators: bool, vhost: Option<&str>) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    let rows = rows(&catalog, operators).into_iter().filter(|row| vhost.is_none_or(|vhost| row["vhost"] == vhost));
    rows.filter(|row| user.sees(&catalog, row["vhost"].as_str().unwrap_or_default())).collect()
}

pub(crate) async fn list(user: User, api: Api, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, false, None))
}

pub(crate) async fn of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, false, Some(&vhost)))
}

pub(crate) async fn operators(user: User, api: Api, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, true, None))
}

pub(crate) async fn operators_of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, true, Some(&vhost)))
}

fn named(api: &Api, user: &User, operators: bool, vhost: &str, name: &str) -> ApiResult<Value> {
    let found = some(api, user, operators, Some(vhost)).into_iter().find(|row| row["name"] == name);
    found.ok_or_else(|| ApiError::missing(format!("no policy '{name}' in vhost '{vhost}'")))
}

type Named = Path<(String, String)>;

pub(crate) async fn one(user: User, api: Api, Path((vhost, name)): Named, list: Listing) -> ApiResult {
    Ok(list.one(named(&api, &user, false, &vhost, &name)?))
}

pub(crate) async fn one_operators(user: User, api: Api, Path((vhost, name)): Named, list: Listing) -> ApiResult {
    Ok(list.one(named(&api, &user, true, &vhost, &name)?))
}

/// The policy with the `settings` that RabbitMQ's keys cannot express, as the body of a request that sets it.
pub(crate) async fn settings(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<Json<Value>> {
    let catalog = api.cluster.catalog();
    let policy = policies::find(&catalog, &vhost, &name, false);
    let policy = policy.ok_or_else(|| ApiError::missing(format!("no policy '{name}' in vhost '{vhost}'")))?;
    if is_privileged(policy) {
        // Its URIs may contain passwords.
        user.require(Tag::Administrator)?;
    }
    Ok(Json(policies::with_settings(&catalog, policy)))
}

pub(crate) async fn put(user: User, api: Api, Path((vhost, name)): Named, bytes: Bytes) -> ApiResult<StatusCode> {
    set(&api, &user, &vhost, &name, false, &bytes).await
}

pub(crate) async fn put_operators(
    user: User,
    api: Api,
    Path((vhost, name)): Named,
    bytes: Bytes,
) -> ApiResult<StatusCode> {
    set(&api, &user, &vhost, &name, true, &bytes).await
}

async fn set(api: &Api, user: &User, vhost: &str, name: &str, operator: bool, bytes: &[u8]) -> ApiResult<StatusCode> {
    let wanted = read(&api.cluster.catalog(), user, vhost, name, operator, bytes)?;
    policy_file::check_bucket(api, std::slice::from_ref(&wanted.policy))?;
    let is_new = policies::set(&*api.cluster, &user.name, wanted).await?;
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

/// Reads the policy in a request. Shovels, sites and prepared messages act with the operator's rights, so only
/// administrators may set them, or change which queues they apply to.
fn read(catalog: &State, user: &User, vhost: &str, name: &str, operator: bool, bytes: &[u8]) -> ApiResult<Wanted> {
    let wanted = Wanted::read(catalog, vhost, name, operator, &Body::read(bytes, FIELDS)?)?;
    let reach = |it: &Policy| (it.pattern.clone(), it.apply_to, it.priority, it.link.clone(), it.prepared.clone());
    let current = policies::find(catalog, vhost, name, operator);
    if is_privileged(&wanted.policy) && current.map(reach) != Some(reach(&wanted.policy)) {
        user.require(Tag::Administrator)?;
        policy_file::check_conflicts(catalog, std::slice::from_ref(&wanted.policy), Others::Keep)?;
    }
    Ok(wanted)
}

/// The changes that the policy in the body would make; without a body, those of its removal.
pub(crate) async fn diff(
    user: User,
    api: Api,
    Path((vhost, name)): Named,
    bytes: Bytes,
) -> ApiResult<Json<PolicyDiff>> {
    difference(&api, &user, &vhost, &name, false, &bytes)
}

pub(crate) async fn diff_operators(
    user: User,
    api: Api,
    Path((vhost, name)): Named,
    bytes: Bytes,
) -> ApiResult<Json<PolicyDiff>> {
    difference(&api, &user, &vhost, &name, true, &bytes)
}

fn difference(
    api: &Api,
    user: &User,
    vhost: &str,
    name: &str,
    operator: bool,
    bytes: &[u8],
) -> ApiResult<Json<PolicyDiff>> {
    let catalog = api.cluster.catalog();
    let is = |other: &Policy| (other.vhost.as_str(), other.name.as_str(), other.operator) == (vhost, name, operator);
    let mut policies: Vec<Policy> = catalog.policies().iter().filter(|other| !is(other)).cloned().collect();
    if !bytes.is_empty() {
        policies.push(read(&catalog, user, vhost, name, operator, bytes)?.policy);
    }
    Ok(Json(warren_policy_file::diff(&catalog, policies, &|vhost| user.sees(&catalog, vhost))))
}

async fn remove(api: &Api, by: &str, vhost: &str, name: &str, operator: bool) -> ApiResult<StatusCode> {
    match policies::remove(&*api.cluster, by, vhost, name, operator).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(ApiError::missing(format!("no policy '{name}' in vhost '{vhost}'"))),
    }
}

pub(crate) async fn delete(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<StatusCode> {
    remove(&api, &user.name, &vhost, &name, false).await
}

pub(crate) async fn delete_operators(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<StatusCode> {
    remove(&api, &user.name, &vhost, &name, true).await
}
