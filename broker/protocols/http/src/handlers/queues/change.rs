//! Declares, deletes and purges queues through the same operations as AMQP channels.

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use warren_broker::operations::{Operations, Present, queue_name};
use warren_broker::transfer::local_channel::Gone;
use warren_catalog::{Arguments, Command, DeclareQueue, Outcome};
use warren_client_layer::ChannelError;
use warren_client_layer::channel::Delete;
use warren_definitions::arguments::from_json;
use warren_definitions::fields::{Body, Field, Kind, optional};

use crate::auth::User;
use crate::error::{ApiError, ApiResult, refusal};
use crate::handlers::{messages, nodes};
use crate::request::Query;
use crate::state::Api;

/// Fields of the body that declares a queue.
pub(crate) const DECLARE: &[Field] = &[
    optional("durable", Kind::Flag, "whether it survives restarts"),
    optional("auto_delete", Kind::Flag, "whether it is deleted when its last consumer leaves"),
    optional("arguments", Kind::Object, "such as x-queue-type"),
    optional("node", Kind::Text, "a node of the cluster; the queue's policy selects the leader"),
];

/// Conditions for the deletion of a queue, as query parameters.
pub(crate) const DELETE: &[Field] = &[
    optional("if-empty", Kind::Flag, "only if it has no messages"),
    optional("if-unused", Kind::Flag, "only if it has no consumers"),
];

type Named = Path<(String, String)>;

/// The `arguments` of a body; empty if it has none.
pub(crate) fn arguments_of(body: &Body) -> ApiResult<Arguments> {
    Ok(from_json(&body.object("arguments"))?)
}

/// Checks that the node that a request names, if any, exists.
pub(crate) fn check_node(api: &Api, body: &Body) -> ApiResult<()> {
    let is_there = |name: &str| nodes::find(&api.cluster.catalog(), name).is_some();
    match body.text("node").filter(|name| !name.is_empty() && !is_there(name)) {
        Some(name) => Err(ApiError::bad_request(format!("Node {name} could not be contacted"))),
        None => Ok(()),
    }
}

pub(crate) async fn declare(user: User, api: Api, Path((vhost, name)): Named, bytes: Bytes) -> ApiResult<StatusCode> {
    let body = Body::read(&bytes, DECLARE)?;
    check_node(&api, &body)?;
    let declared = make(&api, &user, &vhost, &name, &body).await?;
    Ok(if declared { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

/// Declares a queue as the user, and returns whether it is new.
pub(crate) async fn make(api: &Api, user: &User, vhost: &str, name: &str, body: &Body) -> ApiResult<bool> {
    let access = user.access(vhost);
    let owner = User::owner(api);
    let declare = DeclareQueue {
        vhost: vhost.to_owned(),
        name: queue_name(name),
        server_named: false,
        durable: body.flag("durable"),
        exclusive: false,
        auto_delete: body.flag("auto_delete"),
        arguments: arguments_of(body)?,
        owner,
        live: api.cluster.live(),
    };
    let check =
        || Operations { catalog: &api.cluster.catalog(), access: &access, owner }.declare_queue(declare.clone());
    let present = user.resolve(check).await?;
    let Present::No(declare) = present else { return Ok(false) };
    let live = api.cluster.live();
    let outcome = api.cluster.propose(&user.name, Command::DeclareQueue(DeclareQueue { live, ..*declare })).await?;
    Ok(matches!(outcome, Outcome::Queue { created: true, .. }))
}

/// Fails with the API's usual error if a queue does not exist.
fn check_exists(api: &Api, vhost: &str, name: &str) -> ApiResult<()> {
    api.cluster.catalog().queue_named(vhost, name).map(drop).map_err(|refusal| ApiError::missing(refusal.to_string()))
}

pub(crate) async fn delete(user: User, api: Api, Path((vhost, name)): Named, uri: Uri) -> ApiResult<StatusCode> {
    check_exists(&api, &vhost, &name)?;
    let query = Query::parse(uri.query());
    let if_unused = query.flag("if-unused");
    let if_empty = query.flag("if-empty");
    messages::channel(&api, &user, &vhost)
        .delete_queue(Delete { name, if_unused, if_empty, count_messages: false })
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn purge(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<StatusCode> {
    check_exists(&api, &vhost, &name)?;
    match messages::channel(&api, &user, &vhost).purge_queue(&name).await {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(ChannelError::QueueDeleted(_)) => Err(refusal(&Gone.to_string())),
        Err(error) => Err(error.into()),
    }
}
