//! Reads messages for a backup. Each node reads the queues that it leads from its own store; the node
//! that is asked mixes what they say into one answer.
//!
//! All nodes have to keep the same moment. Otherwise a message that a consumer takes from one queue and
//! puts into another could be in neither. So every node holds up its writes for a while after it has kept
//! its moment (`Database::moment`). If all of them answer within that time, there was an instant at which
//! all were holding.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::State as Shared;
use axum::http::Uri;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tracing::info;
use warren_broker::backup::{Note, Record, decode, take};
use warren_catalog::State;
use warren_http_client::model::{BackupPlan, PlannedQueue};
use warren_replication::types::{Epoch, NodeId, QueueId};

use crate::access::User;
use crate::fields::{Field, Kind, Query, may};
use crate::{Api, ApiError, PATIENCE, body, definitions, local as others, overview, parameters};

/// The path at which a node reads the queues that it leads.
pub(crate) const LOCAL: &str = "/api/local/backup";

/// Fields of the query for a backup.
pub(crate) const ONLY: &[Field] =
    &[may("vhost", Kind::Text, "only this virtual host"), may("queue", Kind::Text, "only this queue")];

/// How long nodes hold up their writes at first, and at most. It is doubled until all of them answer in
/// time.
const HOLD: Duration = Duration::from_millis(50);
const LONGEST_HOLD: Duration = Duration::from_millis(1_600);

/// How many pieces of an answer may wait for their reader.
const WAITING: usize = 8;

/// What one node is to read.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Share {
    queues: Vec<QueueId>,
    /// How long to hold up writes, in milliseconds.
    hold: u64,
}

/// What a backup is of.
struct Scope<'a> {
    vhost: Option<&'a str>,
    queue: Option<&'a str>,
}

/// The queues of a backup, with the epoch in which each was led.
struct Selection {
    plan: BackupPlan,
    epochs: Vec<Epoch>,
    shares: BTreeMap<NodeId, Vec<QueueId>>,
}

pub(crate) async fn save(user: User, Shared(api): Shared<Api>, uri: Uri) -> Result<Response, ApiError> {
    let query = Query::parse(uri.query());
    let scope = Scope { vhost: query.text("vhost"), queue: query.text("queue") };
    let Selection { mut plan, epochs, shares } = select(&api, &scope)?;
    let sources = keep(&api, &user.authorization, &shares).await?;
    plan.time = now();
    // A leader that has lost its queue without knowing may lack what its successor has confirmed.
    tokio::time::timeout(PATIENCE, api.cluster.catch_up())
        .await
        .map_err(|_| ApiError::unavailable("cannot take a backup: this node cannot reach a majority of the nodes"))?;
    {
        let catalog = api.cluster.catalog();
        plan.queues = std::iter::zip(plan.queues, epochs)
            .filter_map(|(mut queue, epoch)| {
                // What was deleted meanwhile needs no backup.
                let present = catalog.queue(QueueId(queue.id))?.assignment.epoch;
                if present != epoch && queue.unreadable.is_none() {
                    queue.unreadable = Some("its leader has just changed: try again".to_owned());
                }
                Some(queue)
            })
            .collect();
    }
    info!(user = user.name, queues = plan.queues.len(), "an administrator is taking a backup");
    let plan = serde_json::to_value(plan).map_err(|error| ApiError::unavailable(error.to_string()))?;
    Ok(stream(mix(note(Note::Plan(plan)), sources)))
}

/// Finds the queues, and who leads each.
fn select(api: &Api, scope: &Scope<'_>) -> Result<Selection, ApiError> {
    let (name, version) = (parameters::cluster_name(api), overview::version(api));
    let catalog = api.cluster.catalog();
    if let Some(vhost) = scope.vhost {
        catalog.vhost(vhost).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
    }
    let definitions = definitions::all(&catalog, &name, &version);
    let mut selection = Selection {
        plan: BackupPlan {
            cluster: name,
            number: api.cluster.cluster_number(),
            time: 0,
            definitions,
            queues: Vec::new(),
        },
        epochs: Vec::new(),
        shares: BTreeMap::new(),
    };
    let Selection { plan, epochs, shares } = &mut selection;
    for (id, queue) in wanted(&catalog, scope) {
        let unreadable = match queue.assignment.leader {
            Some(leader) => {
                shares.entry(leader.node).or_default().push(id);
                None
            }
            None => Some("it is down: it has no leader".to_owned()),
        };
        epochs.push(queue.assignment.epoch);
        plan.queues.push(PlannedQueue { id: id.0, vhost: queue.vhost.clone(), name: queue.name.clone(), unreadable });
    }
    match scope.queue {
        Some(queue) if plan.queues.is_empty() => {
            Err(ApiError::missing(format!("no queue '{queue}' in vhost '{}'", scope.vhost.unwrap_or("/"))))
        }
        _ => {
            drop(catalog);
            Ok(selection)
        }
    }
}

/// The queues to back up. Those of one connection end with it.
fn wanted<'a>(catalog: &'a State, scope: &'a Scope<'_>) -> impl Iterator<Item = (QueueId, &'a warren_catalog::Queue)> {
    let is_meant = |said: Option<&str>, name: &str| said.is_none_or(|said| said == name);
    catalog.queues().filter(move |(_, queue)| {
        queue.exclusive.is_none() && is_meant(scope.vhost, &queue.vhost) && is_meant(scope.queue, &queue.name)
    })
}

/// What a node reads out, as it comes.
struct Source {
    node: NodeId,
    octets: mpsc::Receiver<Result<Bytes, String>>,
    buffer: BytesMut,
}

impl Source {
    /// Its next record, still encoded; `None` if there are no more.
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        loop {
            if let Some(record) = take(&mut self.buffer).map_err(|error| error.to_string())? {
                return Ok(Some(record));
            }
            match self.octets.recv().await {
                Some(octets) => self.buffer.extend_from_slice(&octets?),
                None => return Ok(None),
            }
        }
    }
}

/// Has all of these nodes keep the same moment.
async fn keep(
    api: &Api,
    authorization: &str,
    shares: &BTreeMap<NodeId, Vec<QueueId>>,
) -> Result<Vec<Source>, ApiError> {
    // A single node keeps one moment anyway.
    let mut hold = if shares.len() > 1 { HOLD } else { Duration::ZERO };
    loop {
        let begun = Instant::now();
        let mut opening = JoinSet::new();
        for (node, queues) in shares {
            let octets = open(api, authorization, *node, Share { queues: queues.clone(), hold: millis(hold) });
            let mut source = Source { node: *node, octets, buffer: BytesMut::new() };
            opening.spawn(async move {
                let first = source.next().await;
                (source, first)
            });
        }
        let mut sources = Vec::new();
        while let Some(opened) = opening.join_next().await {
            let Ok((source, first)) = opened else { continue };
            let why = match first.map(|first| first.map(decode)) {
                Ok(Some(Ok(Record::Note(Note::Begun)))) => {
                    sources.push(source);
                    continue;
                }
                Err(why) => why,
                Ok(_) => "did not start reading its queues".to_owned(),
            };
            return Err(ApiError::unavailable(format!("cannot take a backup: {} {why}", name(api, source.node))));
        }
        // All moments lie after `begun`, and each was held for as long as `hold`.
        if shares.len() < 2 || begun.elapsed() <= hold {
            return Ok(sources);
        }
        hold *= 2;
        if hold > LONGEST_HOLD {
            let why = "cannot take a backup: the nodes respond too slowly for a consistent snapshot";
            return Err(ApiError::unavailable(why));
        }
    }
}

fn name(api: &Api, node: NodeId) -> String {
    crate::queues::node_name(&api.cluster.catalog(), node)
}

/// Asks a node to read its share.
fn open(api: &Api, authorization: &str, node: NodeId, share: Share) -> mpsc::Receiver<Result<Bytes, String>> {
    if node == api.cluster.process().node {
        return api.cluster.read_out(share.queues, Duration::from_millis(share.hold));
    }
    // These types always become JSON.
    others::stream(api, authorization, node, LOCAL, serde_json::to_vec(&share).unwrap_or_default())
}

/// This node's share of a backup that another node makes.
pub(crate) async fn local(Shared(api): Shared<Api>, bytes: Bytes) -> Result<Response, ApiError> {
    let share: Share = body(&bytes)?;
    let hold = Duration::from_millis(share.hold).min(LONGEST_HOLD);
    let octets = ReceiverStream::new(api.cluster.read_out(share.queues, hold));
    Ok(Response::new(Body::from_stream(octets)))
}

/// Mixes what the nodes read. The result ends with [`Note::Over`] or [`Note::Broken`].
fn mix(first: Bytes, sources: Vec<Source>) -> mpsc::Receiver<Bytes> {
    let (to, mixed) = mpsc::channel(WAITING);
    tokio::spawn(async move {
        // Fails only if nobody reads the answer any more.
        let _ = to.send(first).await;
        let mut passing = JoinSet::new();
        for source in sources {
            passing.spawn(pass_on(source, to.clone()));
        }
        let mut last = Note::Over;
        while let Some(passed) = passing.join_next().await {
            if let Ok(Err(why)) = passed {
                last = Note::Broken(why);
                break;
            }
        }
        let _ = to.send(note(last)).await;
    });
    mixed
}

/// Passes on a node's records, in pieces that say first which queue they are about.
async fn pass_on(mut source: Source, to: mpsc::Sender<Bytes>) -> Result<(), String> {
    let (mut piece, mut queue) = (BytesMut::new(), Bytes::new());
    while let Some(record) = source.next().await? {
        match decode(record.clone()) {
            Ok(Record::Note(Note::Over)) => {
                if !piece.is_empty() {
                    let _ = to.send(piece.freeze()).await;
                }
                return Ok(());
            }
            Ok(Record::Queue(_)) => queue = record,
            _ => {
                if piece.is_empty() {
                    piece.extend_from_slice(&queue);
                }
                piece.extend_from_slice(&record);
                continue;
            }
        }
        // The next records are about another queue, or go on with this one.
        if !piece.is_empty() && to.send(piece.split().freeze()).await.is_err() {
            return Ok(());
        }
    }
    Err("a node stopped before it had read all of its queues".to_owned())
}

fn note(note: Note) -> Bytes {
    let mut octets = BytesMut::new();
    Record::Note(note).encode(&mut octets);
    octets.freeze()
}

fn stream(octets: mpsc::Receiver<Bytes>) -> Response {
    Response::new(Body::from_stream(ReceiverStream::new(octets).map(Ok::<_, Infallible>)))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn now() -> u64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}
