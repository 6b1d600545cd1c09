//! Takes a backup. Each node reads the queues that it leads from its own store, and the coordinating node
//! merges their records into one stream.
//!
//! All snapshots must show the same instant. Otherwise a message that a consumer moves from one queue to
//! another could be in neither. Every node therefore holds its writes for a while after taking its snapshot
//! (`Database::moment`). If all nodes respond within that time, there was an instant at which all were holding.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tracing::info;
use warren_broker::storage::backup::{Note, Record, TRY_AGAIN, decode, take};
use warren_catalog::{Queue, State};
use warren_http_client::model::{BackupPlan, PlannedQueue};
use warren_service::{Cluster, globals, node_name};
use warren_types::{Epoch, NodeId, QueueId};

use crate::error::{BackupError, ReadError};
use crate::{Backups, Chunks, Peers};

/// How long the node may take to confirm that its catalog is current.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The initial and the maximum time for which nodes hold their writes. It doubles until all nodes respond
/// in time.
const HOLD: Duration = Duration::from_millis(50);
const MAX_HOLD: Duration = Duration::from_millis(1_600);

/// How many chunks are buffered for the reader of a backup.
const BUFFERED_CHUNKS: usize = 8;

/// One node's part of a backup.
#[derive(Debug, Serialize, Deserialize)]
pub struct Share {
    queues: Vec<QueueId>,
    /// How long to hold writes, in milliseconds.
    hold: u64,
}

/// Selects the queues of a backup. `None` selects all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope<'a> {
    /// The virtual host.
    pub vhost: Option<&'a str>,
    /// The name of the queue or super stream.
    pub queue: Option<&'a str>,
}

/// The queues of a backup, with the epoch in which each was led.
struct Selection {
    plan: BackupPlan,
    epochs: Vec<Epoch>,
    shares: BTreeMap<NodeId, Vec<QueueId>>,
}

impl Backups {
    /// Reads this node's part of a backup.
    #[must_use]
    pub fn read_share(&self, share: Share) -> Chunks {
        let hold = Duration::from_millis(share.hold).min(MAX_HOLD);
        Box::pin(ReceiverStream::new(self.store.read(share.queues, hold)).map(Ok))
    }

    /// Takes a backup for `user`, and returns its records. The first is the plan; the last reports success
    /// or failure.
    ///
    /// # Errors
    /// The scope names something that does not exist, or no consistent snapshot can be taken.
    pub async fn save(
        &self,
        scope: Scope<'_>,
        user: &str,
        peers: &dyn Peers,
    ) -> Result<mpsc::Receiver<Bytes>, BackupError> {
        let Selection { mut plan, epochs, shares } = select(&*self.cluster, &scope)?;
        let sources = snapshot(self, peers, &shares).await?;
        plan.time = warren_membership::clock::wall();
        // A leader that has lost its queue without knowing may lack what its successor has confirmed.
        tokio::time::timeout(CATCH_UP_TIMEOUT, self.cluster.catch_up()).await.map_err(|_| BackupError::NoMajority)?;
        {
            let catalog = self.cluster.catalog();
            plan.queues = std::iter::zip(plan.queues, epochs)
                .filter_map(|(mut queue, epoch)| {
                    // A queue that was deleted in the meantime needs no backup.
                    let present = catalog.queue(QueueId(queue.id))?.assignment.epoch;
                    if present != epoch && queue.unreadable.is_none() {
                        let node = queue.node.as_deref().unwrap_or_default();
                        queue.unreadable = Some(format!("its leader {node} has just been replaced{TRY_AGAIN}"));
                    }
                    Some(queue)
                })
                .collect();
        }
        info!(user, queues = plan.queues.len(), "an administrator is taking a backup");
        let plan = serde_json::to_value(plan).map_err(BackupError::Plan)?;
        Ok(merge(note(Note::Plan(plan)), sources))
    }
}

/// Finds the queues and their leaders.
fn select(cluster: &dyn Cluster, scope: &Scope<'_>) -> Result<Selection, BackupError> {
    let name = globals::cluster_name(cluster);
    let version = cluster.rabbitmq_version();
    let catalog = cluster.catalog();
    if let Some(vhost) = scope.vhost {
        catalog.vhost(vhost).map_err(BackupError::UnknownVhost)?;
    }
    let definitions = definitions(&catalog, &name, version);
    let mut selection = Selection {
        plan: BackupPlan { cluster: name, number: cluster.cluster_number(), time: 0, definitions, queues: Vec::new() },
        epochs: Vec::new(),
        shares: BTreeMap::new(),
    };
    let Selection { plan, epochs, shares } = &mut selection;
    for (id, queue) in selected(&catalog, scope) {
        let unreadable = match queue.assignment.leader {
            Some(leader) => {
                shares.entry(leader.node).or_default().push(id);
                None
            }
            None => Some(down_reason(&catalog, queue)),
        };
        let node = queue.assignment.leader.map(|leader| node_name(&catalog, leader.node));
        epochs.push(queue.assignment.epoch);
        plan.queues.push(PlannedQueue {
            id: id.0,
            vhost: queue.vhost.clone(),
            name: queue.name.clone(),
            node,
            unreadable,
        });
    }
    match scope.queue {
        Some(queue) if plan.queues.is_empty() => {
            Err(BackupError::UnknownQueue { vhost: scope.vhost.unwrap_or("/").to_owned(), name: queue.to_owned() })
        }
        _ => {
            drop(catalog);
            Ok(selection)
        }
    }
}

/// The definitions as a backup has them.
pub(crate) fn definitions(catalog: &State, cluster_name: &str, rabbitmq_version: &str) -> serde_json::Value {
    let mut definitions = warren_definitions::export(catalog, cluster_name, rabbitmq_version, None);
    warren_definitions::attach_native_policies(catalog, &mut definitions);
    warren_definitions::parameters::attach_shovel_positions(catalog, &mut definitions);
    definitions
}

/// Why a queue without a leader cannot be read.
fn down_reason(catalog: &State, queue: &Queue) -> String {
    let damaged = queue.assignment.damaged_replicas().filter(|(_, damage)| !damage.unsynced);
    let damaged: Vec<String> = damaged.map(|(process, _)| node_name(catalog, process.node)).collect();
    match damaged.is_empty() {
        true => "it is down: it has no leader".to_owned(),
        false => format!("it is down: its replica is damaged on {}", damaged.join(", ")),
    }
}

/// The queues to back up. Exclusive queues end with their connection.
pub(crate) fn selected<'a>(catalog: &'a State, scope: &'a Scope<'_>) -> impl Iterator<Item = (QueueId, &'a Queue)> {
    let matches = |filter: Option<&str>, name: &str| filter.is_none_or(|filter| filter == name);
    let topic = scope.queue.map(|name| catalog.super_stream(scope.vhost.unwrap_or("/"), name));
    let partitions: BTreeSet<QueueId> = topic.into_iter().flatten().map(|(id, _)| id).collect();
    catalog.queues().filter(move |(id, queue)| {
        let is_lasting = queue.exclusive.is_none() && !queue.is_coordinator_stream();
        is_lasting
            && matches(scope.vhost, &queue.vhost)
            && (matches(scope.queue, &queue.name) || partitions.contains(id))
    })
}

/// The stream of records from one node.
struct Source {
    node: NodeId,
    chunks: Chunks,
    buffer: BytesMut,
}

impl Source {
    /// Its next record, still encoded; `None` if there are no more.
    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        loop {
            if let Some(record) = take(&mut self.buffer)? {
                return Ok(Some(record));
            }
            match self.chunks.next().await {
                Some(bytes) => self.buffer.extend_from_slice(&bytes?),
                None => return Ok(None),
            }
        }
    }
}

/// Starts reading on all nodes, and retries until their snapshots show the same instant.
async fn snapshot(
    backups: &Backups,
    peers: &dyn Peers,
    shares: &BTreeMap<NodeId, Vec<QueueId>>,
) -> Result<Vec<Source>, BackupError> {
    // The snapshot of a single node is always consistent.
    let mut hold = if shares.len() > 1 { HOLD } else { Duration::ZERO };
    loop {
        let begun = Instant::now();
        let mut opening = JoinSet::new();
        for (&node, queues) in shares {
            let share = Share { queues: queues.clone(), hold: millis(hold) };
            let is_local = node == backups.cluster.process().node;
            let chunks = if is_local { backups.read_share(share) } else { peers.read_share(node, &share) };
            let mut source = Source { node, chunks, buffer: BytesMut::new() };
            opening.spawn(warren_tasks::inherited(async move {
                let first = source.next().await;
                (source, first)
            }));
        }
        let mut sources = Vec::new();
        while let Some(opened) = opening.join_next().await {
            let Ok((source, first)) = opened else { continue };
            let error = match first.map(|first| first.map(decode)) {
                Ok(Some(Ok(Record::Note(Note::Begun)))) => {
                    sources.push(source);
                    continue;
                }
                Err(error) => error,
                Ok(_) => ReadError::NotStarted,
            };
            return Err(BackupError::Node(node_name(&backups.cluster.catalog(), source.node), error));
        }
        // All snapshots were taken after `begun`, and each was held for `hold`.
        if shares.len() < 2 || begun.elapsed() <= hold {
            return Ok(sources);
        }
        hold *= 2;
        if hold > MAX_HOLD {
            return Err(BackupError::TooSlow);
        }
    }
}

/// Merges the records of all nodes. The result ends with [`Note::Over`] or [`Note::Broken`].
fn merge(first: Bytes, sources: Vec<Source>) -> mpsc::Receiver<Bytes> {
    let (to, merged) = mpsc::channel(BUFFERED_CHUNKS);
    tokio::spawn(warren_tasks::inherited(async move {
        // Fails only if the reader has gone.
        let _ = to.send(first).await;
        let mut forwarders = JoinSet::new();
        for source in sources {
            forwarders.spawn(warren_tasks::inherited(forward(source, to.clone())));
        }
        let mut last = Note::Over;
        while let Some(forwarded) = forwarders.join_next().await {
            if let Ok(Err(error)) = forwarded {
                last = Note::Broken(error.to_string());
                break;
            }
        }
        let _ = to.send(note(last)).await;
    }));
    merged
}

/// Forwards a node's records, in chunks that each begin with the record of their queue.
async fn forward(mut source: Source, to: mpsc::Sender<Bytes>) -> Result<(), ReadError> {
    let mut chunk = BytesMut::new();
    let mut queue = Bytes::new();
    while let Some(record) = source.next().await? {
        match decode(record.clone()) {
            Ok(Record::Note(Note::Over)) => {
                if !chunk.is_empty() {
                    send_chunk(&to, chunk.freeze()).await;
                }
                return Ok(());
            }
            Ok(Record::Queue(_)) => queue = record,
            _ => {
                if chunk.is_empty() {
                    chunk.extend_from_slice(&queue);
                }
                chunk.extend_from_slice(&record);
                continue;
            }
        }
        // The next records begin another queue, or continue this one.
        if !chunk.is_empty() && !send_chunk(&to, chunk.split().freeze()).await {
            return Ok(());
        }
    }
    Err(ReadError::Incomplete)
}

/// Sends a chunk, and returns false if the receiver has gone. A large chunk waits for several free slots, which bounds the
/// bytes in the channel.
pub async fn send_chunk(to: &mpsc::Sender<Bytes>, chunk: Bytes) -> bool {
    const SLOT_BYTES: usize = 256 << 10;
    let slots = (chunk.len() / SLOT_BYTES).clamp(1, to.max_capacity());
    let Some(slot) = to.reserve_many(slots).await.ok().and_then(|mut slots| slots.next()) else { return false };
    slot.send(chunk);
    true
}

fn note(note: Note) -> Bytes {
    let mut bytes = BytesMut::new();
    Record::Note(note).encode(&mut bytes);
    bytes.freeze()
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
