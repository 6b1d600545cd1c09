//! Lists, creates and deletes super streams.

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use serde_json::{Value, json};
use warren_broker::operations::{MAX_TOPIC_PARTITIONS, NewPartition, Operations, TopicError};
use warren_catalog::Command;
use warren_definitions::fields::{Body, Field, Kind, optional};
use warren_http_client::model::SuperStreamRow;

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::queues::change::{arguments_of, check_node};
use crate::listing::Listing;
use crate::state::Api;

/// Fields of the body that creates a super stream.
pub(crate) const CREATE: &[Field] = &[
    optional("partitions", Kind::Number, "the number of partitions, which get the binding keys 0, 1 and so on"),
    optional("binding-keys", Kind::Texts, "instead of partitions: one partition for each key"),
    optional("arguments", Kind::Object, "the arguments of each stream, such as x-max-age"),
    optional("node", Kind::Text, "a node of the cluster"),
];

type Named = Path<(String, String)>;

fn rows(api: &Api, user: &User, only: Option<&str>) -> Vec<Value> {
    let catalog = api.cluster.catalog();
    let mut rows = Vec::new();
    for (vhost, known) in catalog.vhosts().filter(|(vhost, _)| only.is_none_or(|only| only == *vhost)) {
        for name in known.exchanges.keys().filter(|_| user.sees(&catalog, vhost)) {
            let partitions: Vec<_> = catalog.super_stream(vhost, name).iter().map(|(_, it)| it.name.clone()).collect();
            if !partitions.is_empty() {
                rows.push(json!(SuperStreamRow { vhost: vhost.to_owned(), name: name.clone(), partitions }));
            }
        }
    }
    rows
}

pub(crate) async fn list(user: User, api: Api, list: Listing) -> ApiResult {
    list.answer(rows(&api, &user, None))
}

pub(crate) async fn of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    list.answer(rows(&api, &user, Some(&vhost)))
}

fn new_partitions(name: &str, body: &Body) -> ApiResult<Vec<NewPartition>> {
    match (body.number("partitions").map(usize::try_from), body.texts("binding-keys")) {
        (Some(Ok(count @ 1..=MAX_TOPIC_PARTITIONS)), None) => {
            Ok((0..count).map(|index| NewPartition::with_key(name, index)).collect())
        }
        (Some(_), None) => Err(ApiError::bad_request(format!("`partitions` must be 1 to {MAX_TOPIC_PARTITIONS}"))),
        (None, Some(keys)) => Ok(keys.iter().map(|key| NewPartition::with_key(name, key)).collect()),
        _ => Err(ApiError::bad_request("expected either `partitions` or `binding-keys`")),
    }
}

async fn change(
    api: &Api,
    user: &User,
    vhost: &str,
    command: impl Fn(&Operations<'_>) -> Result<Command, TopicError>,
) -> ApiResult<StatusCode> {
    let check = || {
        let catalog = api.cluster.catalog();
        let access = user.access(vhost);
        command(&Operations { catalog: &catalog, access: &access, owner: User::owner(api) })
    };
    api.cluster.propose(&user.name, user.resolve(check).await?).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn create(user: User, api: Api, Path((vhost, name)): Named, bytes: Bytes) -> ApiResult<StatusCode> {
    let body = Body::read(&bytes, CREATE)?;
    check_node(&api, &body)?;
    let partitions = new_partitions(&name, &body)?;
    let arguments = arguments_of(&body)?;
    let live = api.cluster.live();
    change(&api, &user, &vhost, |operations| operations.create_super_stream(&name, &partitions, &arguments, &live))
        .await
}

pub(crate) async fn delete(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<StatusCode> {
    change(&api, &user, &vhost, |operations| operations.delete_super_stream(&name)).await
}
