//! Permissions of users in virtual hosts, and their topic permissions.

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use serde_json::Value;
use warren_catalog::{Command, State, TopicPermissions};
use warren_definitions::fields::{Body, Field, Kind, optional};
use warren_definitions::permissions::{FIELDS, TOPIC_FIELDS, all, all_topics, read};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::listing::Listing;
use crate::request::Query;
use crate::state::Api;

/// Query parameters for the removal of topic permissions.
pub(crate) const CLEAR_TOPICS: &[Field] = &[optional("exchange", Kind::Text, "only of this exchange")];

type Pair = Path<(String, String)>;

/// Checks that the user and the virtual host exist, if they are given.
fn known(catalog: &State, user: Option<&str>, vhost: Option<&str>) -> ApiResult<()> {
    if let Some(user) = user.filter(|user| catalog.user(user).is_none()) {
        return Err(ApiError::missing(format!("no user '{user}'")));
    }
    vhost
        .map_or(Ok(()), |vhost| catalog.vhost(vhost).map(drop))
        .map_err(|refusal| ApiError::missing(refusal.to_string()))
}

pub(crate) async fn list(api: Api, list: Listing) -> ApiResult {
    list.answer(all(&api.cluster.catalog(), None, None))
}

pub(crate) async fn of_vhost(api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    known(&api.cluster.catalog(), None, Some(&vhost))?;
    list.answer(all(&api.cluster.catalog(), None, Some(&vhost)))
}

pub(crate) async fn of_user(api: Api, Path(user): Path<String>, list: Listing) -> ApiResult {
    known(&api.cluster.catalog(), Some(&user), None)?;
    list.answer(all(&api.cluster.catalog(), Some(&user), None))
}

pub(crate) async fn one(api: Api, Path((vhost, user)): Pair, list: Listing) -> ApiResult {
    let row = all(&api.cluster.catalog(), Some(&user), Some(&vhost)).pop();
    Ok(list.one(row.ok_or_else(|| ApiError::missing(format!("user '{user}' has no permissions in vhost '{vhost}'")))?))
}

/// Checks that the user and the virtual host exist, with RabbitMQ's error for requests that change
/// permissions.
fn both(catalog: &State, user: &str, vhost: &str) -> ApiResult<()> {
    match catalog.user(user).is_some() && catalog.vhost(vhost).is_ok() {
        true => Ok(()),
        false => Err(ApiError::bad_request("vhost_or_user_not_found")),
    }
}

pub(crate) async fn permit(by: User, api: Api, Path((vhost, user)): Pair, bytes: Bytes) -> ApiResult<StatusCode> {
    let permissions = read(&Body::read(&bytes, FIELDS)?)?;
    let is_new = {
        let catalog = api.cluster.catalog();
        both(&catalog, &user, &vhost)?;
        !catalog.may_enter(&user, &vhost)
    };
    api.cluster.propose(&by.name, Command::SetPermissions { user, vhost, permissions }).await?;
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

pub(crate) async fn forbid(by: User, api: Api, Path((vhost, user)): Pair) -> ApiResult<StatusCode> {
    if !api.cluster.catalog().may_enter(&user, &vhost) {
        return Err(ApiError::missing(format!("user '{user}' has no permissions in vhost '{vhost}'")));
    }
    api.cluster.propose(&by.name, Command::ClearPermissions { user, vhost }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn topics(api: Api, list: Listing) -> ApiResult {
    list.answer(all_topics(&api.cluster.catalog(), None, None))
}

pub(crate) async fn topics_of_vhost(api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    known(&api.cluster.catalog(), None, Some(&vhost))?;
    list.answer(all_topics(&api.cluster.catalog(), None, Some(&vhost)))
}

pub(crate) async fn topics_of_user(api: Api, Path(user): Path<String>, list: Listing) -> ApiResult {
    known(&api.cluster.catalog(), Some(&user), None)?;
    list.answer(all_topics(&api.cluster.catalog(), Some(&user), None))
}

fn topics_of(api: &Api, user: &str, vhost: &str) -> ApiResult<Vec<Value>> {
    let rows = all_topics(&api.cluster.catalog(), Some(user), Some(vhost));
    let reason = || format!("user '{user}' may use all routing keys in vhost '{vhost}'");
    if rows.is_empty() { Err(ApiError::missing(reason())) } else { Ok(rows) }
}

pub(crate) async fn topics_between(api: Api, Path((vhost, user)): Pair, list: Listing) -> ApiResult {
    list.answer(topics_of(&api, &user, &vhost)?)
}

/// Ignores the exchange's name and returns the whole list, as RabbitMQ does.
pub(crate) async fn topics_at(
    api: Api,
    Path((vhost, user, _)): Path<(String, String, String)>,
    list: Listing,
) -> ApiResult {
    list.answer(topics_of(&api, &user, &vhost)?)
}

pub(crate) async fn permit_topics(
    by: User,
    api: Api,
    Path((vhost, user)): Pair,
    bytes: Bytes,
) -> ApiResult<StatusCode> {
    let body = Body::read(&bytes, TOPIC_FIELDS)?;
    let is_new = {
        let catalog = api.cluster.catalog();
        both(&catalog, &user, &vhost)?;
        all_topics(&catalog, Some(&user), Some(&vhost)).is_empty()
    };
    set_topics(&api, &by.name, user, vhost, &body).await?;
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

pub(crate) async fn set_topics(api: &Api, by: &str, user: String, vhost: String, body: &Body) -> ApiResult<()> {
    let exchange = body.text_or_empty("exchange").to_owned();
    let permissions = TopicPermissions::new(&user, &vhost, body.text_or_empty("write"), body.text_or_empty("read"));
    let permissions = permissions.map_err(|error| ApiError::bad_request(format!("invalid_regexp: {error}")))?;
    api.cluster.propose(by, Command::SetTopicPermissions { user, vhost, exchange, permissions }).await?;
    Ok(())
}

async fn clear(api: &Api, by: &str, user: String, vhost: String, exchange: Option<String>) -> ApiResult<StatusCode> {
    topics_of(api, &user, &vhost)?;
    api.cluster.propose(by, Command::ClearTopicPermissions { user, vhost, exchange }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn forbid_topics(by: User, api: Api, Path((vhost, user)): Pair, uri: Uri) -> ApiResult<StatusCode> {
    let exchange = Query::parse(uri.query()).raw("exchange").map(str::to_owned);
    clear(&api, &by.name, user, vhost, exchange).await
}

pub(crate) async fn forbid_topics_at(
    by: User,
    api: Api,
    Path((vhost, user, exchange)): Path<(String, String, String)>,
) -> ApiResult<StatusCode> {
    clear(&api, &by.name, user, vhost, Some(exchange)).await
}
