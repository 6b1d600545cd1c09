//! The active site's part: it compares its queues with a standby's copies, and sends what these lack.
//! The node that is asked passes each question on to the queue's leader.

use std::collections::BTreeMap;
use std::ops::Range;

use axum::extract::State as Shared;
use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use warren_broker::backup::{Record, Saved};
use warren_broker::shard::Shards;
use warren_membership::clock;
use warren_replication::types::{NodeId, QueueId};
use warren_shard::order;
use warren_shard::standby::Contents;

use super::remote::{decode, encode};
use super::site::may_copy;
use crate::access::User;
use crate::{Api, ApiError, backup, local as others};

pub(super) const LOCAL: &str = "/api/local/standby/changes";

/// The most queues of one question.
pub(super) const PAGE: usize = 1_000;
/// About how many bytes of logs a node reads for one answer.
const BUDGET: usize = 4 << 20;

/// A standby's question.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Question {
    /// The number of the cluster that it follows.
    pub(super) cluster: u64,
    pub(super) copies: Vec<Copy>,
}

/// What a standby has of a queue.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Copy {
    pub(super) vhost: String,
    pub(super) name: String,
    /// The offset behind its last message.
    pub(super) next: u64,
    /// Whether it can take more messages now.
    pub(super) has_room: bool,
}

/// What the active site has of it. The answer has one for each copy, or `None` if no leader says.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Original {
    pub(super) queue: QueueId,
    pub(super) next: u64,
    pub(super) live: Vec<Range<u64>>,
    pub(super) is_changing: bool,
    /// The first messages that the copy lacks, as records of a backup.
    pub(super) messages: Bytes,
}

/// A question about a queue, for its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Wanted {
    queue: QueueId,
    from: u64,
    has_room: bool,
    is_room: bool,
}

pub(super) async fn changes(user: User, Shared(api): Shared<Api>, body: Bytes) -> Result<Vec<u8>, ApiError> {
    let Question { cluster, copies } = decode(&body)?;
    if copies.len() > PAGE {
        return Err(ApiError::bad_request(format!("a request may name at most {PAGE} queues")));
    }
    may_copy(&api, cluster)?;
    let mut asking = JoinSet::new();
    for (node, (places, wanted)) in by_leader(&api, &copies) {
        let (api, authorization) = (api.clone(), user.authorization.clone());
        asking.spawn(async move {
            std::iter::zip(places, ask(&api, &authorization, node, wanted).await.unwrap_or_default())
        });
    }
    let mut originals: Vec<Option<Original>> = copies.iter().map(|_| None).collect();
    for (place, original) in asking.join_all().await.into_iter().flatten() {
        originals[place] = original;
    }
    encode(&originals)
}

/// The questions for each node, with their places among the copies.
fn by_leader(api: &Api, copies: &[Copy]) -> BTreeMap<NodeId, (Vec<usize>, Vec<Wanted>)> {
    let catalog = api.cluster.catalog();
    let find = |copy: &Copy| {
        let queue = backup::named(&catalog, &copy.vhost, &copy.name)?;
        let known = catalog.queue(queue)?;
        let is_room = known.is_delay_queue();
        Some((known.assignment.leader?.node, Wanted { queue, from: copy.next, has_room: copy.has_room, is_room }))
    };
    let mut shares = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
    for (place, copy) in copies.iter().enumerate() {
        if let Some((node, wanted)) = find(copy) {
            shares.entry(node).or_default().extend([(place, wanted)]);
        }
    }
    shares
}

async fn ask(api: &Api, authorization: &str, node: NodeId, wanted: Vec<Wanted>) -> Option<Vec<Option<Original>>> {
    if node == api.cluster.process().node {
        return here(api, wanted).await;
    }
    let (mut pieces, mut answer) = (others::stream(api, authorization, node, LOCAL, encode(&wanted).ok()?), Vec::new());
    while let Some(piece) = pieces.recv().await {
        answer.extend_from_slice(&piece.ok()?);
    }
    decode(&answer).ok()
}

pub(super) async fn local(Shared(api): Shared<Api>, body: Bytes) -> Result<Vec<u8>, ApiError> {
    encode(&here(&api, decode(&body)?).await.unwrap_or_default())
}

async fn here(api: &Api, wanted: Vec<Wanted>) -> Option<Vec<Option<Original>>> {
    let shards = api.cluster.shards()?.clone();
    let asked: Vec<_> = wanted.iter().take(PAGE).map(|wanted| (wanted.queue, wanted.from)).collect();
    let found = std::iter::zip(wanted, shards.contents(&asked).await);
    let reading = tokio::task::spawn_blocking(move || {
        let mut budget = BUDGET;
        found.map(|(wanted, contents)| Some(read(&shards, wanted, &contents?, &mut budget))).collect()
    });
    reading.await.ok()
}

fn read(shards: &Shards, wanted: Wanted, contents: &Contents, budget: &mut usize) -> Original {
    let Wanted { queue, from, has_room, is_room } = wanted;
    let (mut messages, now) = (BytesMut::new(), clock::wall());
    if has_room {
        for Saved { offset, time, message } in shards.read_live(queue, contents, from, budget) {
            let message = if is_room { order::aged(message, now.saturating_sub(time)) } else { message };
            Record::Message(Saved { offset, time, message }).encode(&mut messages);
        }
    }
    let Contents { next, is_changing, .. } = *contents;
    Original { queue, next, live: contents.live.iter().collect(), is_changing, messages: messages.freeze() }
}
