//! The active site's part: it compares its queues with a standby's copies, and sends what these lack.
//! The node that receives the request forwards each part to the queue's leader.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use warren_backup::find_queue;
use warren_broker::storage::backup::{Record, Saved};
use warren_catalog::standby::is_passive;
use warren_convert::view::delay;
use warren_membership::clock;
use warren_message::ScheduleCommand;
use warren_shard::schedule::StoredCommand;
use warren_shard::standby::{Contents, Query, Snapshot};
use warren_types::{NodeId, QueueId};

use crate::Standby;
use crate::error::StandbyError;
use crate::ports::{Peers, Replicas};
use crate::remote::{decode, decode_extended, encode};
use crate::site::may_copy;
use crate::snapshot::{self, Digest};
use crate::versions::Known;

/// The maximum number of queues in one request.
pub(crate) const PAGE: usize = 1_000;
/// About how many bytes of logs a node reads for one response.
const BUDGET: usize = 4 << 20;
/// How long a response waits for offloaded entries. All other queues wait with it.
const BUCKET_WAIT: Duration = Duration::from_millis(100);

/// A standby's request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    /// The number of the cluster that it follows.
    pub(crate) cluster: u64,
    pub(crate) copies: Vec<Copy>,
}

/// The digests of the streams' states, by index in the request that they follow.
pub(crate) type Digests = BTreeMap<usize, Digest>;

/// The same for the versions of the queues' saved states. They follow the digests.
pub(crate) type KnownStates = BTreeMap<usize, Known>;

/// The state of a standby's copy of a queue.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Copy {
    /// See [`Copy::address`].
    pub(crate) vhost: String,
    pub(crate) name: String,
    /// The offset behind its last message.
    pub(crate) next: u64,
    /// Whether it can take more messages now.
    pub(crate) has_room: bool,
}

impl Copy {
    /// Names a partition in the field `vhost`, which otherwise has no zero byte. A site of an earlier release thus
    /// still understands the request, and finds no such queue.
    pub(crate) fn address(vhost: &str, partition: u16) -> String {
        if partition == 0 { vhost.to_owned() } else { format!("{vhost}\0{partition}") }
    }

    /// The virtual host and the partition.
    pub(crate) fn place(&self) -> (&str, u16) {
        let partition = self.vhost.split_once('\0').and_then(|(vhost, number)| Some((vhost, number.parse().ok()?)));
        partition.unwrap_or((&self.vhost, 0))
    }
}

/// The state of the original queue. The response has one per copy, or `None` if its leader did not answer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Original {
    pub(crate) queue: QueueId,
    pub(crate) next: u64,
    pub(crate) live: Vec<Range<u64>>,
    /// Whether the copy is not level, even if it has the same live messages.
    pub(crate) is_changing: bool,
    /// The first messages that the copy lacks, as records of a backup. If they are all that it lacks, the queue's states
    /// follow unless the copy has them.
    pub(crate) messages: Bytes,
}

/// A request about a queue, for its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct QueueRequest {
    queue: QueueId,
    from: u64,
    has_room: bool,
    is_room: bool,
}

impl Standby {
    /// Answers the part of a standby's request that another node forwards to this leader.
    ///
    /// # Errors
    /// The request is malformed.
    pub async fn local_changes(&self, request: &[u8]) -> Result<Vec<u8>, StandbyError> {
        let (wanted, digests, known) = decode_extended(request)?;
        encode(&read_local(self, wanted, digests, known).await.unwrap_or_default())
    }

    /// Answers a standby's request for the messages that its queues lack. Both are in the binary format
    /// between sites.
    ///
    /// # Errors
    /// The request is malformed, or this site must not be copied by the requester.
    pub async fn changes(&self, request: &[u8], peers: Arc<dyn Peers>) -> Result<Vec<u8>, StandbyError> {
        let (Request { cluster, copies }, digests, known) = decode_extended::<_, Digests, KnownStates>(request)?;
        if copies.len() > PAGE {
            return Err(StandbyError::TooManyQueues(PAGE));
        }
        may_copy(self, cluster)?;
        let mut requests = JoinSet::new();
        for (node, (indices, wanted)) in by_leader(self, &copies) {
            let service = self.clone();
            let peers = Arc::clone(&peers);
            let extensions = (select(&digests, &indices), select(&known, &indices));
            requests.spawn(warren_tasks::inherited(async move {
                std::iter::zip(indices, ask(&service, &*peers, node, wanted, extensions).await.unwrap_or_default())
            }));
        }
        let mut originals: Vec<Option<Original>> = copies.iter().map(|_| None).collect();
        for (index, original) in requests.join_all().await.into_iter().flatten() {
            originals[index] = original;
        }
        encode(&originals)
    }
}

/// The values for the copies with these indices, by their position among them.
fn select<T: Clone>(values: &BTreeMap<usize, T>, indices: &[usize]) -> BTreeMap<usize, T> {
    indices.iter().enumerate().filter_map(|(nth, index)| Some((nth, values.get(index)?.clone()))).collect()
}

/// The requests for each node, with their indices among the copies.
fn by_leader(service: &Standby, copies: &[Copy]) -> BTreeMap<NodeId, (Vec<usize>, Vec<QueueRequest>)> {
    let catalog = service.cluster.catalog();
    let find = |copy: &Copy| {
        let (vhost, partition) = copy.place();
        let queue = find_queue(&catalog, vhost, &copy.name)?.with_partition(partition);
        let known = catalog.queue(queue)?;
        let is_room = known.is_delay_queue();
        Some((known.assignment.leader?.node, QueueRequest { queue, from: copy.next, has_room: copy.has_room, is_room }))
    };
    let mut shares = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
    for (index, copy) in copies.iter().enumerate() {
        if let Some((node, wanted)) = find(copy) {
            shares.entry(node).or_default().extend([(index, wanted)]);
        }
    }
    shares
}

async fn ask(
    service: &Standby,
    peers: &dyn Peers,
    node: NodeId,
    wanted: Vec<QueueRequest>,
    (digests, known): (Digests, KnownStates),
) -> Option<Vec<Option<Original>>> {
    if node == service.cluster.process().node {
        return read_local(service, wanted, digests, known).await;
    }
    decode(&peers.changes(node, encode(&(wanted, digests, known)).ok()?).await.ok()?).ok()
}

async fn read_local(
    service: &Standby,
    wanted: Vec<QueueRequest>,
    digests: Digests,
    known: KnownStates,
) -> Option<Vec<Option<Original>>> {
    let _memory = service.cluster.reserve_page().await;
    let replicas = Arc::clone(&service.replicas);
    let has_stepped_down = is_passive(&service.cluster.catalog());
    let query = |(nth, wanted): (usize, &QueueRequest)| Query {
        queue: wanted.queue,
        from: wanted.from,
        wants_stream_state: digests.contains_key(&nth),
        saved_version: known
            .get(&nth)
            .filter(|it| wanted.has_room && (it.is_due || has_stepped_down))
            .map(|it| it.version),
    };
    let queries = wanted.iter().take(PAGE).enumerate().map(query).collect();
    let found = std::iter::zip(wanted, snapshot::take(&*replicas, queries).await).enumerate();
    let reading = warren_tasks::spawn_blocking(move || {
        let mut budget = BUDGET;
        let deadline = Instant::now() + BUCKET_WAIT;
        let original = |(nth, (wanted, snapshot)): (usize, (QueueRequest, Option<Snapshot>))| {
            let mut snapshot = snapshot?;
            snapshot.state.take_if(|state| digests.get(&nth) == Some(&snapshot::digest(state)));
            Some(read(&*replicas, wanted, known.get(&nth), snapshot, &mut budget, deadline))
        };
        found.map(original).collect()
    });
    reading.await.ok()
}

/// Adds the record of a message or a command of a delay queue, changed so that it is due at the same time if the standby
/// stores it `now`. Earlier releases need the remaining delay in the header.
fn encode_aged(saved: Saved, now: u64, keeps_header: bool, out: &mut BytesMut) {
    let rest = |delay: u32| u64::from(delay).saturating_sub(now.saturating_sub(saved.time));
    let message = match StoredCommand::read(&saved.message) {
        Some(StoredCommand { command: ScheduleCommand::Move(delay), targets }) => {
            StoredCommand { command: ScheduleCommand::Move(rest(delay).max(1) as u32), targets }.write()
        }
        Some(_) => saved.message,
        None if keeps_header => {
            let remaining = rest(delay::of(&saved.message));
            return Saved { message: delay::set_remaining(saved.message, remaining), ..saved }
                .encode_with_envelope(out);
        }
        None => {
            let remaining = rest(delay::of(&saved.message));
            delay::set(saved.message, remaining)
        }
    };
    Record::Message(Saved { message, ..saved }).encode(out);
}

/// `known` is absent in the requests of earlier releases.
fn read(
    replicas: &dyn Replicas,
    wanted: QueueRequest,
    known: Option<&Known>,
    snapshot: Snapshot,
    budget: &mut usize,
    deadline: Instant,
) -> Original {
    let QueueRequest { queue, from, has_room, is_room } = wanted;
    let Snapshot { contents, state, saved } = snapshot;
    let mut messages = BytesMut::new();
    let now = clock::wall();
    let (found, is_complete) =
        if has_room { replicas.read_live(queue, &contents, from, budget, deadline) } else { (Vec::new(), false) };
    for saved in found {
        match is_room {
            true => encode_aged(saved, now, known.is_some(), &mut messages),
            false => Record::Message(saved).encode(&mut messages),
        }
    }
    let Contents { version, next, mut is_changing, .. } = contents;
    if from <= next {
        is_changing |= state.is_some() || known.is_some_and(|known| known.version != version);
        // A state that is ahead of the copy's messages would make consumers skip messages, and drop retries.
        if is_complete && *budget > 0 {
            let before = messages.len();
            state
                .map(Record::State)
                .into_iter()
                .chain(saved.map(Record::SavedState))
                .for_each(|it| it.encode(&mut messages));
            *budget = budget.saturating_sub(messages.len() - before);
        }
    }
    Original { queue, next, live: contents.live.iter().collect(), is_changing, messages: messages.freeze() }
}
