//! The queues that a site had before it began to follow. They are replaced by copies. After a forced
//! takeover they may hold confirmed messages that never reached the other site, which gets these first.

use bytes::BytesMut;
use serde_json::{Value, json};
use warren_broker::storage::backup::{Note, Record, decode, take};
use warren_catalog::{Capability, Command, PartitionCommand, Queue, State};
use warren_definitions::arguments::to_json;
use warren_http_client::encode;
use warren_http_client::model::Restored;
use warren_replication::saved_state::SavedState;
use warren_shard::standby::{Query, Snapshot};
use warren_types::{Position, QueueId};

use crate::definitions::propose;
use crate::error::{HandOverError, StandbyError};
use crate::site::Pair;

/// About how many bytes of messages go with one request.
const BATCH: usize = 4 << 20;

/// Hands these queues over if necessary, and deletes them. One that cannot be handed over stays.
pub(crate) async fn clear(pair: Pair<'_>, queues: Vec<QueueId>) -> Result<(), StandbyError> {
    let mut done = Vec::new();
    let mut outcome = Ok(());
    for queue in queues {
        match hand_over(pair, queue).await {
            Ok(()) => done.push(queue),
            Err(error) => outcome = Err(error),
        }
    }
    // Other nodes may still be handing over other partitions of a queue.
    let is_partition = |queue: &QueueId| pair.service.cluster.catalog().partitioning(*queue).count() > 1;
    let (partitions, queues): (Vec<_>, Vec<_>) = done.into_iter().partition(is_partition);
    let reports = partitions.into_iter().map(|queue| Command::Partitions(PartitionCommand::HandedOver { queue }));
    let reported = propose(pair, reports.collect()).await;
    delete(pair, queues).await.and(reported).and(outcome)
}

/// Deletes queues. A delay queue is deleted with its exchange.
pub(crate) async fn delete(pair: Pair<'_>, queues: Vec<QueueId>) -> Result<(), StandbyError> {
    let deletion = |queue| {
        let catalog = pair.service.cluster.catalog();
        let known = catalog.queue(queue)?;
        Some(match known.hidden_queue_of.clone().filter(|_| !is_brokers_own(known)) {
            Some(name) => Command::DeleteExchange { vhost: known.vhost.clone(), name, if_unused: false },
            None => Command::DeleteQueue { queue, compared: None },
        })
    };
    propose(pair, queues.into_iter().filter_map(deletion).collect()).await
}

/// Whether it is a stream with the broker's own state, whose old records would overwrite newer ones at the other site.
fn is_brokers_own(queue: &Queue) -> bool {
    queue.is_coordinator_stream() || queue.is_mqtt_state_stream()
}

/// A queue that is handed over.
#[derive(Clone)]
struct Leftover {
    id: QueueId,
    vhost: String,
    name: String,
    /// Definitions that make it at the other site, where it may not exist.
    definitions: Value,
}

impl Leftover {
    fn of(catalog: &State, id: QueueId) -> Option<Self> {
        let queue = catalog.queue(id).filter(|queue| queue.durable && queue.exclusive.is_none())?;
        if is_brokers_own(queue) {
            return None;
        }
        let vhost = &queue.vhost;
        let (list, name, kind, arguments) = match &queue.hidden_queue_of {
            None => ("queues", &queue.name, queue.kind().name(), &*queue.arguments),
            Some(name) => {
                let exchange = catalog.exchange(vhost, name).ok()?;
                ("exchanges", name, exchange.kind.name(), &exchange.arguments)
            }
        };
        let row = json!({
            "vhost": vhost, "name": name, "type": kind, "durable": true, "auto_delete": queue.auto_delete,
            "arguments": to_json(arguments),
        });
        let definitions = json!({"vhosts": [{"name": vhost}], list: [row]});
        Some(Self { id, vhost: vhost.clone(), name: queue.name.clone(), definitions })
    }

    fn error(&self, cause: HandOverError) -> StandbyError {
        StandbyError::HandOver { vhost: self.vhost.clone(), name: self.name.clone(), cause }
    }

    /// Sends messages as those of a backup, with their state. The target queue skips those that it has already received.
    async fn send(&self, pair: Pair<'_>, saved: SavedState, messages: &[u8]) -> Result<(), StandbyError> {
        let Self { id, vhost, name, definitions } = self.clone();
        let path = format!("/api/queues/{}/{}/restore", encode(&vhost), encode(&name));
        let cluster = pair.service.cluster.cluster_number().to_string();
        let id = id.0.to_string();
        let there = pair.remote.view().await?;
        if there.site.number != pair.other.site.number {
            return Err(self.error(HandOverError::Request(Box::new(StandbyError::WrongCluster))));
        }
        let mut records = BytesMut::new();
        if Capability::SavedState.is_in(there.version) {
            Record::SavedState(SavedState { is_late: true, ..saved }).encode(&mut records);
        }
        records.extend_from_slice(messages);
        let sent = pair.remote.call(move |node| {
            let send = || node.post_stream(&path, &[("cluster", &cluster), ("queue", &id)], &records[..]);
            // Probe with an empty body first: a refusal would abort a long request.
            match node.post_stream::<Restored>(&path, &[("cluster", &cluster), ("queue", &id)], std::io::empty()) {
                Err(error) if error.status() == Some(404) => {
                    node.post::<Value>("/api/definitions", &definitions).and_then(|_| send())
                }
                asked => asked.and_then(|_| send()),
            }
        });
        let Restored { restored, refused, .. } =
            sent.await.map_err(|error| self.error(HandOverError::Request(Box::new(error))))?;
        if restored > 0 {
            tracing::info!(queue = name, vhost, messages = restored, "handed over to the active site");
        }
        refused.map_or(Ok(()), |_| Err(self.error(HandOverError::Full)))
    }
}

async fn hand_over(pair: Pair<'_>, queue: QueueId) -> Result<(), StandbyError> {
    let leftover = Leftover::of(&pair.service.cluster.catalog(), queue);
    let Some(leftover) = leftover.filter(|_| pair.site.forced) else { return Ok(()) };
    // This site is passive, so the state and the messages need not be read at the same moment.
    let query = Query { queue, from: 0, wants_stream_state: false, saved_version: Some(Position::default()) };
    let Some(Snapshot { contents, saved: Some(mut saved), .. }) = pair.service.replicas.snapshot(query).await else {
        return Err(leftover.error(HandOverError::Interrupted));
    };
    saved.close_gaps(&contents.live);
    let mut chunks = pair.service.store.read(vec![queue], std::time::Duration::ZERO);
    let mut batch = BytesMut::new();
    let mut end = 0;
    while let Some(chunk) = chunks.recv().await {
        let mut chunk = BytesMut::from(chunk);
        while let Some(record) = take(&mut chunk).map_err(|error| leftover.error(HandOverError::Format(error)))? {
            match decode(record.clone()) {
                Ok(Record::Message(message)) => {
                    end = message.offsets().end;
                    batch.extend_from_slice(&record);
                }
                Ok(Record::Queue(_) | Record::Note(Note::Begun)) => {}
                Ok(Record::Note(Note::Read { missing, .. })) if missing.is_empty() => {
                    return if batch.is_empty() { Ok(()) } else { leftover.send(pair, saved, &batch).await };
                }
                _ => return Err(leftover.error(HandOverError::Unreadable)),
            }
        }
        if batch.len() >= BATCH {
            let later = saved.messages.split_off(&end);
            let messages = std::mem::replace(&mut saved.messages, later);
            leftover.send(pair, SavedState { messages, ..SavedState::default() }, &batch.split()).await?;
        }
    }
    Err(leftover.error(HandOverError::Interrupted))
}
