//! Users.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use serde_json::{Value, json};
use warren_broker::auth::passwords::hash;
use warren_broker::auth::{hashes, scram};
use warren_broker::catalog::update::update;
use warren_catalog::{Command, Permissions, State, Subject, TopicPermissions, User as Known, UserLimits};
use warren_definitions::fields::{Body, Field, Kind, required};
use warren_definitions::{limits, permissions, users};
use warren_http_client::model::{PermissionsView, TopicsView, UserRow};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::listing::Listing;
use crate::state::Api;

/// Fields of the body that deletes several users.
pub(crate) const DELETE: &[Field] = &[required("users", Kind::List, "their names")];

/// One user, with Warren's own fields and RabbitMQ's.
fn row(name: &str, user: &Known) -> Value {
    let permissions = user.permissions.iter().map(|(vhost, may)| {
        let [configure, write, read] = [&may.configure, &may.write, &may.read].map(|may| may.source().to_owned());
        (vhost.clone(), PermissionsView { configure, write, read })
    });
    let view = |may: &TopicPermissions| TopicsView { write: may.write.clone(), read: may.read.clone() };
    let row = UserRow {
        name: name.to_owned(),
        tags: user.tags.clone(),
        permissions: permissions.collect(),
        topics: user
            .topics
            .iter()
            .map(|(vhost, exchanges)| {
                (vhost.clone(), exchanges.iter().map(|(exchange, may)| (exchange.clone(), view(may))).collect())
            })
            .collect::<BTreeMap<_, _>>(),
        limits: limits::of_user(&user.limits),
    };
    let (password_hash, algorithm) = hashes::show(&user.password_hash);
    // Text and numbers can always be written as JSON.
    let mut row = serde_json::to_value(row).unwrap_or_default();
    row["password_hash"] = password_hash.into();
    row["hashing_algorithm"] = algorithm.into();
    row
}

fn rows(api: &Api, wanted: impl Fn(&Known) -> bool) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    catalog.users().filter(|(_, user)| wanted(user)).map(|(name, user)| row(name, user)).collect()
}

/// Users with the tag `monitoring` see the list without password hashes. RabbitMQ does not show it
/// to them.
pub(crate) async fn list(user: User, api: Api, list: Listing) -> ApiResult {
    let mut rows = rows(&api, |_| true);
    // The dialect of 0.1.0 admits every management user.
    rows.retain(|row| user.is_monitor() || row["name"] == user.name.as_str());
    if !user.is_administrator() {
        let hidden = ["password_hash", "hashing_algorithm"];
        rows.iter_mut().filter_map(Value::as_object_mut).for_each(|row| row.retain(|key, _| !hidden.contains(&&**key)));
    }
    list.answer(rows)
}

pub(crate) async fn without_permissions(api: Api, list: Listing) -> ApiResult {
    list.answer(rows(&api, |user| user.permissions.is_empty()))
}

pub(crate) async fn one(api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    let catalog = api.cluster.catalog();
    let user = catalog.user(&name).ok_or_else(|| ApiError::missing(format!("no user '{name}'")))?;
    Ok(list.one(row(&name, user)))
}

pub(crate) async fn whoami(user: User, api: Api) -> Json<Value> {
    let stored = api.cluster.catalog().user(&user.name).map(|known| known.tags.clone()).unwrap_or_default();
    let mut tags = Vec::from_iter(&user.tags);
    tags.sort_by_key(|tag| stored.iter().position(|known| known == *tag));
    Json(json!({"name": user.name, "tags": tags, "is_internal_user": user.is_internal()}))
}

pub(crate) async fn put(user: User, api: Api, Path(name): Path<String>, bytes: Bytes) -> ApiResult<StatusCode> {
    let body = Body::read(&bytes, users::FIELDS)?;
    if !body.has("create") && body.texts("tags").is_none() {
        return Err(ApiError::bad_request("tags_not_present"));
    }
    let is_new = make(&api, &user.name, &name, &body).await?;
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

/// Creates or changes a user, and returns whether it is new.
pub(crate) async fn make(api: &Api, by: &str, name: &str, body: &Body) -> ApiResult<bool> {
    let given = match (body.text("password"), body.text("password_hash")) {
        (Some(_), Some(_)) => return Err(ApiError::bad_request("both_password_and_password_hash_are_provided")),
        (Some(password), None) => {
            let hashed = hash(password.to_owned(), scram::is_enabled(&*api.cluster)).await;
            Some(hashed.map_err(|error| ApiError::bad_request(error.to_string()))?)
        }
        (None, Some(hash)) => {
            let kept = hashes::keep(hash, body.text("hashing_algorithm"));
            Some(kept.map_err(|error| ApiError::bad_request(error.to_string()))?)
        }
        (None, None) => None,
    };
    // Everything is checked before anything is changed.
    let wanted = body.object("limits");
    let mut checked = UserLimits::default();
    limits::amend_user(&wanted, &mut checked)?;
    api.cluster.catalog().check_quota(checked.quota)?;
    let mut permitted = Vec::new();
    for (vhost, may) in body.object("permissions") {
        let Value::Object(may) = may else { return Err(ApiError::bad_request("permissions must be objects")) };
        permitted.push((vhost, permissions::read(&Body::of(may, permissions::FIELDS)?)?));
    }
    if api.cluster.catalog().user(name).is_none() {
        api.mqtt.delete_orphaned_sessions(name).await?;
    }
    let mut is_new = false;
    let plan = |catalog: &State| {
        let known = catalog.user(name);
        // An attempt whose answer was lost may have created the user.
        if is_new && known.is_some_and(|user| Some(&user.password_hash) == given.as_ref()) {
            return Ok(None);
        }
        is_new = known.is_none();
        put_user(catalog, name, body, given.as_deref()).map(Some)
    };
    update(&*api.cluster, by, Subject::User(name.to_owned()), plan).await?;
    if !wanted.is_empty() {
        super::limits::change::<UserLimits>(api, by, name.to_owned(), &wanted).await?;
    }
    if is_new {
        for (vhost, permissions) in permitted {
            permit(api, by, name, vhost, permissions).await?;
        }
    }
    Ok(is_new)
}

/// The command for a request, which keeps what the request leaves out. `given` is the hash of its password.
fn put_user(catalog: &State, name: &str, body: &Body, given: Option<&str>) -> ApiResult<Command> {
    let known = catalog.user(name);
    // A request without a password keeps the old one in Warren's form, and removes it in RabbitMQ's.
    let creates = body.has("create").then(|| body.flag("create"));
    let password_hash = match (creates, known) {
        (Some(true), Some(_)) => {
            return Err(ApiError::new(StatusCode::CONFLICT, "exists", format!("user '{name}' exists already")));
        }
        (Some(false), None) => return Err(ApiError::not_found(format!("no user '{name}'"))),
        (Some(true), None) => given.ok_or_else(|| ApiError::bad_request("a new user needs a password"))?,
        (Some(false), Some(user)) => given.unwrap_or(&user.password_hash),
        (None, _) => given.unwrap_or_default(),
    };
    let tags = match body.texts("tags") {
        Some(tags) => catalog.stored_tags(tags),
        None => known.map(|user| user.tags.clone()).unwrap_or_default(),
    };
    Ok(Command::PutUser { name: name.to_owned(), password_hash: password_hash.to_owned(), tags })
}

async fn permit(api: &Api, by: &str, user: &str, vhost: String, permissions: Permissions) -> ApiResult<()> {
    api.cluster.propose(by, Command::SetPermissions { user: user.to_owned(), vhost, permissions }).await?;
    Ok(())
}

pub(crate) async fn delete(user: User, api: Api, Path(name): Path<String>) -> ApiResult<StatusCode> {
    if api.cluster.catalog().user(&name).is_none() {
        return Err(ApiError::missing(format!("no user '{name}'")));
    }
    remove(&api, &user.name, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn remove(api: &Api, by: &str, name: &str) -> ApiResult<()> {
    api.cluster.propose(by, Command::DeleteUser { name: name.to_owned() }).await?;
    // The user is gone either way, and creating one with this name repeats the attempt.
    if let Err(error) = api.mqtt.delete_orphaned_sessions(name).await {
        tracing::warn!(user = name, %error, "cannot delete the MQTT sessions of a deleted user");
    }
    Ok(())
}

/// Deletes all of these users, or none if one of them does not exist.
pub(crate) async fn delete_several(user: User, api: Api, bytes: Bytes) -> ApiResult<StatusCode> {
    let users = Body::read(&bytes, DELETE)?.texts("users").unwrap_or_default();
    let unknown = users.iter().find(|name| api.cluster.catalog().user(name).is_none());
    if let Some(unknown) = unknown {
        return Err(ApiError::bad_request(format!("no_such_user: {unknown}")));
    }
    for name in users {
        remove(&api, &user.name, &name).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
