//! Carries out an order for the messages of one partition, on the node that leads it.

use std::convert::Infallible;

use axum::body::{Body, Bytes};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use warren_broker::operations::alarm;
use warren_broker::shard::{Browse, Browsed};
use warren_broker::transfer::copy::Route;
use warren_catalog::Capability;
use warren_convert::view::delivery;
use warren_http_client::model::{MessagePage, MessagesRemoved, QueuedMessage};
use warren_metrics::backlog::message_id;
use warren_selector::{Dialect, Selector};
use warren_service::node_name;
use warren_shard::step::{MessageState, Selection};
use warren_types::QueueId;

use super::removal::{self, Batch};
use crate::auth::User;
use crate::error::{ApiError, ApiResult, refusal};
use crate::handlers::messages;
use crate::peers::Effect;
use crate::request::parse_json;
use crate::state::Api;

/// The path at which a leader takes orders.
pub(crate) const LOCAL: &str = "/api/local/messages";

/// The most messages that one page examines for a selector.
const MAX_EXAMINED: usize = 10_000;

pub(super) const LEADER_CHANGED: &str =
    "the queue's leader is changing, waits for its mirrors, or cannot read its log from the disk or the bucket";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) vhost: String,
    pub(super) queue: String,
    pub(super) partition: QueueId,
    pub(super) work: Work,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Work {
    Browse(Browsing),
    /// Deletes messages, or moves them to a queue.
    Remove {
        offsets: Vec<u64>,
        to: Option<String>,
    },
    /// Counts the ready messages.
    Count,
    /// Moves one batch of at most `count` ready messages, from the offset `from` on.
    MoveReady {
        from: u64,
        count: usize,
        destination: Destination,
    },
}

impl Work {
    const fn effect(&self) -> Effect {
        match self {
            Self::Browse(_) | Self::Count => Effect::Reads,
            Self::Remove { .. } | Self::MoveReady { .. } => Effect::Changes,
        }
    }

    /// Where it moves messages; `None` if it moves none.
    fn destination(&self) -> Option<Destination> {
        match self {
            Self::Browse(_) | Self::Count | Self::Remove { to: None, .. } => None,
            Self::Remove { to: Some(to), .. } => Some(Destination::Queue(to.clone())),
            Self::MoveReady { destination, .. } => Some(destination.clone()),
        }
    }
}

/// Where messages are moved.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Destination {
    /// They go to this queue, unchanged.
    Queue(String),
    /// They are redriven to this queue, or else each to the queue in which it first died.
    Redrive(Option<String>),
}

impl Destination {
    fn queue(&self) -> Option<&str> {
        match self {
            Self::Queue(name) => Some(name),
            Self::Redrive(name) => name.as_deref(),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Browsing {
    pub(super) from: u64,
    pub(super) count: usize,
    pub(super) states: States,
    pub(super) selector: Option<String>,
    pub(super) truncate: usize,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum States {
    All,
    Ready,
    Unacked,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    Page(MessagePage),
    Removed(MessagesRemoved),
    Ready(u64),
    Moved(Batch),
}

/// Parses the selector of a request.
pub(super) fn selector(text: Option<&str>) -> ApiResult<Option<Selector>> {
    let parsed = text.map(|text| Selector::parse(Dialect::Jms, text)).transpose();
    parsed.map_err(|error| ApiError::bad_request(format!("invalid selector: {error}")))
}

/// Checks that the user may take messages from a queue, and that they can be moved `to` a destination. Returns the
/// partitions.
pub(super) fn authorize(
    api: &Api,
    user: &User,
    vhost: &str,
    name: &str,
    to: Option<&Destination>,
) -> ApiResult<Vec<QueueId>> {
    let id = messages::queue(api, user, vhost, name).map_err(|error| {
        let is_stream = api.cluster.catalog().queue_named(vhost, name).is_ok_and(|(_, queue)| queue.is_stream());
        match is_stream && error.reason().starts_with("540") {
            true => ApiError::bad_request(format!("'{name}' is a stream: read it with the record browser")),
            false => error,
        }
    })?;
    if to.is_some() {
        alarm::check(&*api.cluster)?;
    }
    let catalog = api.cluster.catalog();
    if to.is_some() {
        user.access(vhost).check_any_queue(&catalog).map_err(|error| refusal(&error.to_string()))?;
        // A leader of an earlier release would remove messages from a full target.
        if !catalog.supports(Capability::MoveSessions) {
            return Err(ApiError::bad_request("moving messages requires all nodes to run this version of Warren"));
        }
    }
    if let Some(to) = to.and_then(Destination::queue) {
        let (target, _) = catalog.queue_named(vhost, to).map_err(|missing| ApiError::not_found(missing.to_string()))?;
        if target == id {
            return Err(ApiError::bad_request(format!("the messages are already in queue '{to}'")));
        }
    }
    let partitions: Vec<QueueId> = catalog.partitions(id).map(|(id, _)| id).collect();
    Some(partitions).filter(|all| !all.is_empty()).ok_or_else(|| ApiError::not_found(format!("no queue '{name}'")))
}

/// Has an order carried out by the leader of its partition.
///
/// # Errors
/// A sentence for the user.
pub(super) async fn send(api: &Api, user: &User, order: Order) -> Result<Outcome, String> {
    let (node, name) = {
        let catalog = api.cluster.catalog();
        let leader = catalog.queue(order.partition).and_then(|queue| queue.assignment.leader);
        let node = leader.ok_or("the queue has no leader")?.node;
        (node, node_name(&catalog, node))
    };
    if node == api.cluster.process().node {
        // A task of its own keeps a client that disconnects from ending a move between the copy and the removal.
        let api = api.clone();
        let user = user.clone();
        return tokio::spawn(warren_tasks::inherited(async move { run(&api, &user, order).await }))
            .await
            .map_err(|error| error.to_string())?;
    }
    let effect = order.work.effect();
    let unsure = if effect == Effect::Changes { "; browse the queue to see what was done" } else { "" };
    // Text and numbers can always be written as JSON.
    let body = serde_json::to_vec(&order).unwrap_or_default();
    let mut chunks = api.peers.stream(&user.authorization, node, LOCAL, body, effect);
    let mut answer = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        answer.extend_from_slice(&chunk.map_err(|why| format!("the queue's leader {name} {why}{unsure}"))?);
    }
    serde_json::from_slice(&answer).map_err(|_| format!("the answer of the queue's leader {name} broke off{unsure}"))?
}

/// Takes an order from another node. The response starts immediately, because the work may outlast its timeout. A
/// task of its own keeps a broken connection from ending a move between the copy and the removal.
pub(crate) async fn local(user: User, api: Api, body: Bytes) -> ApiResult {
    let order = parse_json::<Order>(&body)?;
    let (answer, answered) = mpsc::channel(1);
    tokio::spawn(warren_tasks::inherited(async move {
        let outcome = serde_json::to_vec(&run(&api, &user, order).await).unwrap_or_default();
        // This fails only if the other node has gone.
        let _ = answer.send(Ok::<_, Infallible>(Bytes::from(outcome))).await;
    }));
    Ok(Response::new(Body::from_stream(ReceiverStream::new(answered))))
}

async fn run(api: &Api, user: &User, Order { vhost, queue, partition, work }: Order) -> Result<Outcome, String> {
    let to = work.destination();
    let partitions = user.resolve(|| authorize(api, user, &vhost, &queue, to.as_ref())).await;
    if !partitions.map_err(|error| error.reason().to_owned())?.contains(&partition) {
        return Err("the queue was deleted".to_owned());
    }
    let route = Route {
        vhost: &vhost,
        from: &queue,
        to: to.as_ref().and_then(Destination::queue),
        is_redrive: matches!(to, Some(Destination::Redrive(_))),
    };
    match work {
        Work::Browse(browsing) => browse(api, partition, browsing).await.map(Outcome::Page),
        Work::Count => count_ready(api, partition).await.map(Outcome::Ready).ok_or_else(|| LEADER_CHANGED.to_owned()),
        Work::Remove { offsets, to } => {
            removal::remove_chosen(api, partition, offsets, to.map(|_| route)).await.map(Outcome::Removed)
        }
        Work::MoveReady { from, count, .. } => {
            removal::move_ready(api, partition, from, count, route).await.map(Outcome::Moved)
        }
    }
}

/// `None` unless this node leads the partition and knows all of its ready messages.
async fn count_ready(api: &Api, partition: QueueId) -> Option<u64> {
    // A new leader's status lacks the messages that it has not examined yet, but it lists none until then.
    let selection = Selection::Ready { from: 0, limit: 0 };
    api.queues.browse(partition, Browse { selection, selector: None, count: 0 }).await?;
    api.queues.status(partition).await.map(|status| status.ready)
}

async fn browse(api: &Api, partition: QueueId, browsing: Browsing) -> Result<MessagePage, String> {
    let Browsing { from, count, states, selector: text, truncate } = browsing;
    let selector = selector(text.as_deref()).map_err(|error| error.reason().to_owned())?;
    // One more shows whether there is a next page.
    let limit = if selector.is_some() { MAX_EXAMINED } else { count.saturating_add(1).min(MAX_EXAMINED) };
    let selection = match states {
        States::All => Selection::All { from, limit },
        States::Ready => Selection::Ready { from, limit },
        States::Unacked => Selection::Held { from, limit },
    };
    let page = api.queues.browse(partition, Browse { selection, selector, count }).await.ok_or(LEADER_CHANGED)?;
    let messages = page.messages.into_iter().map(|browsed| row(partition, browsed, truncate)).collect();
    Ok(MessagePage { messages, next: page.last.map(|offset| message_id(partition, offset)) })
}

fn row(partition: QueueId, Browsed { listed, stored_at, mut message }: Browsed, truncate: usize) -> QueuedMessage {
    delivery::prepare(&mut message, None, &mut Default::default());
    let json = (message.body.len() <= truncate).then(|| serde_json::from_slice::<Value>(&message.body).ok()).flatten();
    let state = match listed.state {
        MessageState::Ready => "ready",
        MessageState::Held(_) | MessageState::Leaving => "unacked",
        MessageState::Delayed => "delayed",
        MessageState::Reserved => "reserved",
    };
    QueuedMessage {
        id: message_id(partition, listed.offset),
        state: state.to_owned(),
        returns: listed.returns,
        stored_at,
        json: json.filter(|json| json.is_object() || json.is_array()),
        fields: serde_json::from_value(messages::shown(&message, truncate)).unwrap_or_default(),
    }
}
