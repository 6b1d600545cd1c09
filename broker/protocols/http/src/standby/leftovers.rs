//! The queues that a site had before it began to follow. They make room for copies. After a forced
//! takeover they may hold confirmed messages that never reached the other site, which gets these first.

use bytes::{Bytes, BytesMut};
use serde_json::{Value, json};
use warren_broker::backup::{Note, Record, decode, take};
use warren_catalog::{Command, State};
use warren_http_client::encode;
use warren_http_client::model::Restored;
use warren_replication::types::QueueId;

use super::conflict;
use super::definitions::propose;
use super::site::Pair;
use crate::ApiError;
use crate::json::shown;

/// About how many bytes of messages go with one request.
const BATCH: usize = 4 << 20;

/// Hands these queues over if need be, and deletes them. One that cannot be handed over stays.
pub(super) async fn clear(pair: Pair<'_>, queues: Vec<QueueId>) -> Result<(), ApiError> {
    let (mut done, mut outcome) = (Vec::new(), Ok(()));
    for queue in queues {
        match hand_over(pair, queue).await {
            Ok(()) => done.push(queue),
            Err(error) => outcome = Err(error),
        }
    }
    delete(pair, done).await.and(outcome)
}

/// Deletes queues. A waiting room goes with its exchange.
pub(super) async fn delete(pair: Pair<'_>, queues: Vec<QueueId>) -> Result<(), ApiError> {
    let deletion = |queue| {
        let catalog = pair.api.cluster.catalog();
        let known = catalog.queue(queue)?;
        Some(match known.waiting_room_of.clone() {
            Some(name) => Command::DeleteExchange { vhost: known.vhost.clone(), name, if_unused: false },
            None => Command::DeleteQueue { queue, compared: None },
        })
    };
    propose(pair, queues.into_iter().filter_map(deletion).collect()).await
}

/// A queue that is handed over.
#[derive(Clone)]
struct Leftover {
    id: QueueId,
    vhost: String,
    name: String,
    /// Definitions that make it at the other site, which may never have heard of it.
    definitions: Value,
}

impl Leftover {
    fn of(catalog: &State, id: QueueId) -> Option<Self> {
        let queue = catalog.queue(id).filter(|queue| queue.durable && queue.exclusive.is_none())?;
        let vhost = &queue.vhost;
        let (list, name, kind, arguments) = match &queue.waiting_room_of {
            None => ("queues", &queue.name, queue.kind().name(), &*queue.arguments),
            Some(name) => {
                let exchange = catalog.exchange(vhost, name).ok()?;
                ("exchanges", name, exchange.kind.name(), &exchange.arguments)
            }
        };
        let row = json!({
            "vhost": vhost, "name": name, "type": kind, "durable": true, "auto_delete": queue.auto_delete,
            "arguments": shown(arguments),
        });
        let definitions = json!({"vhosts": [{"name": vhost}], list: [row]});
        Some(Self { id, vhost: vhost.clone(), name: queue.name.clone(), definitions })
    }

    fn stays(&self, why: &str) -> ApiError {
        conflict(format!(
            "queue '{}' in vhost '{}' cannot be handed over to the active site: {why}",
            self.name, self.vhost
        ))
    }

    /// Sends messages as those of a backup. The queue there passes over those that it has had.
    async fn send(&self, pair: Pair<'_>, records: Bytes) -> Result<(), ApiError> {
        let Self { id, vhost, name, definitions } = self.clone();
        let path = format!("/api/queues/{}/{}/restore", encode(&vhost), encode(&name));
        let (cluster, id) = (pair.api.cluster.cluster_number().to_string(), id.0.to_string());
        if pair.remote.view().await?.site.number != pair.other.site.number {
            return Err(self.stays("another cluster answers at its address"));
        }
        let sent = pair.remote.call(move |node| {
            let send = || node.post_stream(&path, &[("cluster", &cluster), ("queue", &id)], &records[..]);
            // Asked without messages: a refusal would break off a long request.
            match node.post_stream::<Restored>(&path, &[("cluster", &cluster), ("queue", &id)], std::io::empty()) {
                Err(error) if error.status() == Some(404) => {
                    node.post::<Value>("/api/definitions", &definitions).and_then(|_| send())
                }
                asked => asked.and_then(|_| send()),
            }
        });
        let Restored { restored, refused, .. } = sent.await.map_err(|error| self.stays(error.reason()))?;
        if restored > 0 {
            tracing::info!(queue = name, vhost, messages = restored, "handed over to the active site");
        }
        refused.map_or(Ok(()), |_| Err(self.stays("the queue at the active site is full")))
    }
}

async fn hand_over(pair: Pair<'_>, queue: QueueId) -> Result<(), ApiError> {
    let leftover = Leftover::of(&pair.api.cluster.catalog(), queue);
    let Some(leftover) = leftover.filter(|_| pair.site.forced) else { return Ok(()) };
    let mut chunks = pair.api.cluster.read_out(vec![queue], std::time::Duration::ZERO);
    let mut batch = BytesMut::new();
    while let Some(chunk) = chunks.recv().await {
        let mut chunk = BytesMut::from(chunk.map_err(|why| leftover.stays(&why))?);
        while let Some(record) = take(&mut chunk).map_err(|error| leftover.stays(&error.to_string()))? {
            match decode(record.clone()) {
                Ok(Record::Message(_)) => batch.extend_from_slice(&record),
                Ok(Record::Queue(_) | Record::Note(Note::Begun)) => {}
                Ok(Record::Note(Note::Read { missing, .. })) if missing.is_empty() => {
                    return if batch.is_empty() { Ok(()) } else { leftover.send(pair, batch.freeze()).await };
                }
                _ => return Err(leftover.stays("its replica on this node cannot be read")),
            }
        }
        if batch.len() >= BATCH {
            leftover.send(pair, batch.split().freeze()).await?;
        }
    }
    Err(leftover.stays("reading it was interrupted"))
}
