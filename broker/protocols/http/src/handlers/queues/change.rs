//! Declares, deletes and purges queues through the same operations as AMQP channels.

use axum::body::Bytes;
use axum::extract::{Path, State as Shared};
use axum::http::{StatusCode, Uri};
use warren_broker::local_channel::{Gone, LocalChannel};
use warren_broker::operations::{Operations, Present, queue_name};
use warren_broker::ports::ProposalError;
use warren_catalog::{Arguments, Command, DeclareQueue, Outcome, Refusal, Verb};
use warren_definitions::arguments::from_json;
use warren_definitions::fields::{Body, Field, Kind, optional};
use warren_queue_messages::Closing;
use warren_replication::types::QueueId;

use crate::auth::User;
use crate::error::{ApiError, refusal};
use crate::request::{Query, in_time};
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
pub(crate) fn arguments_of(body: &Body) -> Result<Arguments, ApiError> {
    Ok(from_json(&body.object("arguments"))?)
}

/// Checks that the node that a request names, if any, exists.
pub(crate) fn check_node(api: &Api, body: &Body) -> Result<(), ApiError> {
    let is_there = |name: &str| api.cluster.catalog().node_named(name).is_some();
    match body.text("node").filter(|name| !name.is_empty() && !is_there(name)) {
        Some(name) => Err(ApiError::bad_request(format!("Node {name} could not be contacted"))),
        None => Ok(()),
    }
}

pub(crate) async fn declare(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
    bytes: Bytes,
) -> Result<StatusCode, ApiError> {
    let body = Body::read(&bytes, DECLARE)?;
    check_node(&api, &body)?;
    let declared = make(&api, &user, &vhost, &name, &body).await?;
    Ok(if declared { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

/// Declares a queue as the user, and returns whether it is new.
pub(crate) async fn make(api: &Api, user: &User, vhost: &str, name: &str, body: &Body) -> Result<bool, ApiError> {
    let (access, owner) = (user.access(vhost), User::owner(api));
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
    let present = {
        let catalog = api.cluster.catalog();
        Operations { catalog: &catalog, access: &access, owner }.declare_queue(declare)?
    };
    let Present::No(declare) = present else { return Ok(false) };
    let live = api.cluster.live();
    let outcome = api.cluster.propose(&user.name, Command::DeclareQueue(DeclareQueue { live, ..*declare })).await?;
    Ok(matches!(outcome, Outcome::Queue { created: true, .. }))
}

/// Finds a queue, and checks that the user has this permission for it.
fn find(api: &Api, user: &User, vhost: &str, name: &str, verb: Verb) -> Result<QueueId, ApiError> {
    let catalog = api.cluster.catalog();
    catalog.queue_named(vhost, name).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
    let access = user.access(vhost);
    Ok(Operations { catalog: &catalog, access: &access, owner: User::owner(api) }.queue(name, Some(verb))?)
}

pub(crate) async fn delete(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
    uri: Uri,
) -> Result<StatusCode, ApiError> {
    let queue = find(&api, &user, &vhost, &name, Verb::Configure)?;
    let query = Query::parse(uri.query());
    let (if_unused, if_empty) = (query.flag("if-unused"), query.flag("if-empty"));
    let resource = format!("queue '{name}' in vhost '{vhost}'");
    let mut channel = LocalChannel::open(api.cluster.clone());
    loop {
        let mut compared = None;
        if if_unused || if_empty {
            match in_time(channel.close(queue, if_unused, if_empty)).await? {
                Err(Gone) => return Ok(StatusCode::NO_CONTENT),
                Ok(Closing::InUse) => return Err(ApiError::bad_request(format!("{resource} in use"))),
                Ok(Closing::NotEmpty) => return Err(ApiError::bad_request(format!("{resource} not empty"))),
                Ok(Closing::Closed { at, .. }) => compared = Some(at),
            }
        }
        return match api.cluster.propose(&user.name, Command::DeleteQueue { queue, compared }).await {
            // The catalog changed after the leader had checked the conditions: check them again.
            Err(ProposalError::Refused(Refusal::Stale(_))) if compared.is_some() => continue,
            other => Ok(other.map(|_| StatusCode::NO_CONTENT)?),
        };
    }
}

pub(crate) async fn purge(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Named,
) -> Result<StatusCode, ApiError> {
    find(&api, &user, &vhost, &name, Verb::Read)?;
    let queue = {
        let (catalog, access) = (api.cluster.catalog(), user.access(&vhost));
        let operations = Operations { catalog: &catalog, access: &access, owner: User::owner(&api) };
        operations.queue_to_take_from(&name, "queue.purge")?
    };
    let purged = in_time(LocalChannel::open(api.cluster.clone()).purge(queue)).await?;
    purged.map_err(|gone| refusal(&gone.to_string()))?;
    Ok(StatusCode::NO_CONTENT)
}
