//! Carries out an order for the messages of one partition, on the node that leads it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use warren_broker::operations::alarm;
use warren_broker::shard::{Browse, Browsed};
use warren_broker::transfer::redrive;
use warren_convert::view::delivery;
use warren_http_client::model::{MessagePage, MessagesRemoved, QueuedMessage};
use warren_metrics::backlog::message_id;
use warren_policy::Overflow;
use warren_replication::exit::Exit;
use warren_replication::types::QueueId;
use warren_selector::{Dialect, Selector};
use warren_service::node_name;
use warren_shard::step::{MessageState, Selection};

use crate::auth::User;
use crate::error::{ApiError, ApiResult, refusal};
use crate::handlers::messages;
use crate::request::parse_json;
use crate::state::Api;

/// The path at which a leader takes orders.
pub(crate) const LOCAL: &str = "/api/local/messages";

/// The most messages that one page examines for a selector.
const MAX_EXAMINED: usize = 10_000;

const LEADER_CHANGED: &str =
    "the queue's leader is changing, waits for its mirrors, or cannot read its log from the disk or the bucket";
const UNCONFIRMED: &str = "the target queue is full, was deleted, or has not confirmed it in time; in the last case, \
                           the message may also be in the target";
const GONE: &str = "it is no longer in the queue";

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
}

/// Parses the selector of a request.
pub(super) fn selector(text: Option<&str>) -> ApiResult<Option<Selector>> {
    let parsed = text.map(|text| Selector::parse(Dialect::Jms, text)).transpose();
    parsed.map_err(|error| ApiError::bad_request(format!("invalid selector: {error}")))
}

/// Checks that the user may take messages from a queue, and move them to the queue `to`. Returns the partitions.
pub(super) fn authorize(api: &Api, user: &User, vhost: &str, name: &str, to: Option<&str>) -> ApiResult<Vec<QueueId>> {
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
    if let Some(to) = to {
        user.access(vhost).check_any_queue(&catalog).map_err(|error| refusal(&error.to_string()))?;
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
        let (api, user) = (api.clone(), user.clone());
        return tokio::spawn(async move { run(&api, &user, order).await }).await.map_err(|error| error.to_string())?;
    }
    let unsure = if matches!(order.work, Work::Remove { .. }) { "; browse the queue to see what was done" } else { "" };
    // Text and numbers can always be written as JSON.
    let mut chunks = api.peers.stream(&user.authorization, node, LOCAL, serde_json::to_vec(&order).unwrap_or_default());
    let mut answer = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        answer.extend_from_slice(&chunk.map_err(|why| format!("the queue's leader {name} {why}{unsure}"))?);
    }
    serde_json::from_slice(&answer).map_err(|_| format!("the answer of the queue's leader {name} broke off{unsure}"))?
}

/// Takes an order from another node. The response starts immediately, because the work may outlast its timeout. A
/// task of its own keeps a broken connection from ending a move between the copy and the removal.
pub(crate) async fn local(user: User, api: Api, body: Bytes) -> ApiResult {
    let (order, (answer, answered)) = (parse_json::<Order>(&body)?, mpsc::channel(1));
    tokio::spawn(async move {
        let outcome = serde_json::to_vec(&run(&api, &user, order).await).unwrap_or_default();
        // This fails only if the other node has gone.
        let _ = answer.send(Ok::<_, Infallible>(Bytes::from(outcome))).await;
    });
    Ok(Response::new(Body::from_stream(ReceiverStream::new(answered))))
}

async fn run(api: &Api, user: &User, Order { vhost, queue, partition, work }: Order) -> Result<Outcome, String> {
    let to = if let Work::Remove { to, .. } = &work { to.as_deref() } else { None };
    let partitions = user.resolve(|| authorize(api, user, &vhost, &queue, to)).await;
    if !partitions.map_err(|error| error.reason().to_owned())?.contains(&partition) {
        return Err("the queue was deleted".to_owned());
    }
    match work {
        Work::Browse(browsing) => browse(api, partition, browsing).await.map(Outcome::Page),
        Work::Remove { offsets, to } => {
            let target = to.map(|to| api.cluster.catalog().queue_named(&vhost, &to).map(|(id, _)| id));
            let target = target.transpose().map_err(|missing| missing.to_string())?;
            remove(api, partition, offsets, target).await.map(Outcome::Removed)
        }
    }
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

/// Deletes messages, or moves them. A moved message is removed only after the target has confirmed its copy.
async fn remove(
    api: &Api,
    partition: QueueId,
    offsets: Vec<u64>,
    to: Option<QueueId>,
) -> Result<MessagesRemoved, String> {
    let _turn = api.queues.lock_removals(partition).await;
    let id = |offset: u64| message_id(partition, offset);
    let mut open: BTreeSet<u64> = offsets.into_iter().collect();
    let mut result = MessagesRemoved::default();
    let mut fail = |offset: u64, why: &str| drop(result.failed.insert(id(offset), why.to_owned()));
    let mut chosen = Vec::new();
    for listed in api.queues.find(partition, open.iter().copied().collect()).await.ok_or(LEADER_CHANGED)? {
        open.remove(&listed.offset);
        match listed.state {
            MessageState::Reserved => fail(listed.offset, "it is reserved for another site"),
            MessageState::Leaving => fail(listed.offset, GONE),
            _ => chosen.push(listed.offset),
        }
    }
    open.into_iter().for_each(|offset| fail(offset, GONE));
    let (exit, unsure) = match to {
        Some(to) => {
            let room = room(api, to).await.min(chosen.len());
            let why = "the target queue has reached its length limit, and would drop its oldest messages";
            chosen.drain(room..).for_each(|offset| fail(offset, why));
            chosen = copy(api, partition, chosen, to, &mut fail).await;
            (Exit::Moved, "it was copied, but its removal is not confirmed, so it may be in both queues")
        }
        None => (Exit::Purged, "its removal is not confirmed, so it may still be in the queue"),
    };
    let left = api.queues.remove(partition, chosen.clone(), exit).await;
    left.iter().for_each(|offset| fail(*offset, unsure));
    result.done = chosen.into_iter().filter(|offset| left.binary_search(offset).is_err()).map(id).collect();
    Ok(result)
}

/// How many messages a queue can take before its length limit removes any. A limit that rejects them is safe.
async fn room(api: &Api, queue: QueueId) -> usize {
    let limits = api.cluster.catalog().queue(queue).map(super::explain::limits).unwrap_or_default();
    let Some(limit) = limits.max_length.filter(|_| limits.overflow.is_none_or(|it| it == Overflow::DropHead)) else {
        return usize::MAX;
    };
    // If the queue is gone, the copy reports that.
    let ready = redrive::ready(Arc::clone(&api.cluster) as _, queue).await.unwrap_or(0);
    usize::try_from(limit.saturating_sub(ready)).unwrap_or(usize::MAX)
}

/// Copies messages to another queue, one page at a time. Returns the offsets of those that it has stored.
async fn copy(
    api: &Api,
    partition: QueueId,
    mut offsets: Vec<u64>,
    to: QueueId,
    fail: &mut (dyn FnMut(u64, &str) + Send),
) -> Vec<u64> {
    let mut copied = Vec::new();
    while !offsets.is_empty() {
        let browse = Browse { selection: Selection::Only(offsets.clone()), selector: None, count: usize::MAX };
        let page = match alarm::check(&*api.cluster) {
            Ok(()) => api.queues.browse(partition, browse).await.ok_or_else(|| LEADER_CHANGED.to_owned()),
            Err(blocked) => Err(blocked.to_string()),
        };
        let page = match page {
            Ok(page) => page,
            Err(why) => {
                offsets.iter().for_each(|offset| fail(*offset, &why));
                break;
            }
        };
        let (found, messages): (Vec<u64>, Vec<_>) =
            page.messages.into_iter().map(|it| (it.listed.offset, it.message)).unzip();
        let examined = offsets.partition_point(|offset| page.last.is_none_or(|last| *offset <= last));
        offsets
            .drain(..examined)
            .filter(|offset| found.binary_search(offset).is_err())
            .for_each(|offset| fail(offset, GONE));
        let outcomes = redrive::copy(Arc::clone(&api.cluster) as _, messages, to).await;
        for (offset, is_stored) in found.into_iter().zip(outcomes) {
            match is_stored {
                true => copied.push(offset),
                false => fail(offset, UNCONFIRMED),
            }
        }
    }
    copied
}
