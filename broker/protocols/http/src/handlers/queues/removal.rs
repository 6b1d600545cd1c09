//! Deletes and moves messages of one partition, on the node that leads it.
//!
//! Every move consists of [`move_batch`] steps. A step reads messages without taking them, copies them, and removes those
//! that their target has stored. The others were never delivered or returned, so their order, delivery counts and retry
//! delays are unchanged, also if this node fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_broker::operations::alarm;
use warren_broker::shard::Browse;
use warren_broker::transfer::copy::{Route, copy};
use warren_http_client::model::MessagesRemoved;
use warren_metrics::backlog::message_id;
use warren_replication::exit::Exit;
use warren_shard::step::{MessageState, Selection};
use warren_types::QueueId;

use super::leader::LEADER_CHANGED;
use crate::state::Api;

const GONE: &str = "it is no longer in the queue";
const NOT_DELETED: &str = "its removal is not confirmed, so it may still be in the queue";
const IN_BOTH: &str = "it was copied, but its removal is not confirmed, so it may be in both queues";

/// The result of one step of a move.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Batch {
    /// The ascending offsets of the messages that were moved.
    pub(super) moved: Vec<u64>,
    /// The offsets of the other messages that were read, by reason.
    pub(super) left: BTreeMap<String, Vec<u64>>,
    /// Whether the move must not continue.
    pub(super) has_failed: bool,
    /// The last offset that was examined, if more selected messages may follow.
    pub(super) last: Option<u64>,
}

/// Moves one page of the selected messages. The caller holds the partition's lock for removals.
async fn move_batch(api: &Api, partition: QueueId, selection: Selection, route: Route<'_>) -> Result<Batch, String> {
    alarm::check(&*api.cluster).map_err(|blocked| blocked.to_string())?;
    let browse = Browse { selection, selector: None, count: usize::MAX };
    let page = api.queues.browse(partition, browse).await.ok_or(LEADER_CHANGED)?;
    let (offsets, messages): (Vec<u64>, Vec<_>) =
        page.messages.into_iter().map(|it| (it.listed.offset, it.message)).unzip();
    let results = copy(Arc::clone(&api.cluster) as _, route, messages).await;
    let mut batch = Batch { last: page.last, ..Batch::default() };
    for (offset, result) in offsets.into_iter().zip(results) {
        match result {
            Ok(()) => batch.moved.push(offset),
            Err(obstacle) => {
                batch.has_failed |= obstacle.stops_move();
                batch.left.entry(obstacle.to_string()).or_default().push(offset);
            }
        }
    }
    let unremoved = api.queues.remove(partition, batch.moved.clone(), Exit::Moved).await;
    if !unremoved.is_empty() {
        batch.has_failed = true;
        batch.moved.retain(|offset| unremoved.binary_search(offset).is_err());
        batch.left.insert(IN_BOTH.to_owned(), unremoved);
    }
    Ok(batch)
}

/// Moves one batch of at most `limit` ready messages, from the offset `from` on.
pub(super) async fn move_ready(
    api: &Api,
    partition: QueueId,
    from: u64,
    limit: usize,
    route: Route<'_>,
) -> Result<Batch, String> {
    let _turn = api.queues.lock_removals(partition).await;
    move_batch(api, partition, Selection::Ready { from, limit }, route).await
}

/// Moves chosen messages along a route, or deletes them if there is none.
pub(super) async fn remove_chosen(
    api: &Api,
    partition: QueueId,
    offsets: Vec<u64>,
    route: Option<Route<'_>>,
) -> Result<MessagesRemoved, String> {
    let _turn = api.queues.lock_removals(partition).await;
    let requested: BTreeSet<u64> = offsets.into_iter().collect();
    let mut outcomes = Outcomes::default();
    let mut chosen = Vec::new();
    for listed in api.queues.find(partition, requested.iter().copied().collect()).await.ok_or(LEADER_CHANGED)? {
        match listed.state {
            MessageState::Reserved => outcomes.fail([listed.offset], "it is reserved for another site"),
            MessageState::Leaving => {}
            _ => chosen.push(listed.offset),
        }
    }
    match route {
        Some(route) => move_chosen(api, partition, chosen, route, &mut outcomes).await,
        None => {
            outcomes.succeed(chosen.iter().copied());
            outcomes.fail(api.queues.remove(partition, chosen, Exit::Purged).await, NOT_DELETED);
        }
    }
    let mut result = MessagesRemoved { stopped: outcomes.is_stopped, ..MessagesRemoved::default() };
    for offset in requested {
        let id = message_id(partition, offset);
        match outcomes.by_offset.remove(&offset).unwrap_or_else(|| Err(GONE.to_owned())) {
            Ok(()) => result.done.push(id),
            Err(why) => drop(result.failed.insert(id, why)),
        }
    }
    Ok(result)
}

/// The outcomes of chosen messages. A message without one has left the queue in another way.
#[derive(Debug, Default)]
struct Outcomes {
    by_offset: BTreeMap<u64, Result<(), String>>,
    is_stopped: bool,
}

impl Outcomes {
    fn succeed(&mut self, offsets: impl IntoIterator<Item = u64>) {
        self.by_offset.extend(offsets.into_iter().map(|offset| (offset, Ok(()))));
    }

    fn fail(&mut self, offsets: impl IntoIterator<Item = u64>, why: &str) {
        self.by_offset.extend(offsets.into_iter().map(|offset| (offset, Err(why.to_owned()))));
    }
}

/// Moves the messages at these ascending offsets, until a batch fails.
async fn move_chosen(api: &Api, partition: QueueId, mut offsets: Vec<u64>, route: Route<'_>, outcomes: &mut Outcomes) {
    while !offsets.is_empty() && !outcomes.is_stopped {
        match move_batch(api, partition, Selection::Only(offsets.clone()), route).await {
            Ok(Batch { moved, left, has_failed, last }) => {
                offsets.retain(|offset| last.is_some_and(|last| *offset > last));
                outcomes.succeed(moved);
                left.into_iter().for_each(|(why, left)| outcomes.fail(left, &why));
                outcomes.is_stopped = has_failed;
            }
            Err(why) => {
                outcomes.fail(offsets.drain(..), &why);
                outcomes.is_stopped = true;
            }
        }
    }
    outcomes.fail(offsets, MessagesRemoved::STOPPED);
}
