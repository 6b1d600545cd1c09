//! This node's streams to its peers. For each peer, one task dials it, exchanges the handshake, and
//! dials again when the stream breaks. The messages for a peer wait in one queue, to which all
//! shards add theirs.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use prost::Message as _;
use rand::Rng;
use rustc_hash::FxHashMap;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use warren_peer::direct::DirectMessage;
use warren_peer::link::{Direct, Hello, LinkAnswer, Turn};
use warren_peer::subscribers::{self, Notice};
use warren_peer::{direct, messages, turns};
use warren_queue_messages::QueueMessage;
use warren_replication::types::{NodeId, QueueId};

use super::{Inner, LinkConfig, PROTOCOL, TURN_BYTES, frames, grpc};

/// A peer is stalled if it has taken nothing for this many milliseconds…
const STALLED: u64 = 10_000;
/// …plus the time that the bytes it took last need on a network with this many bytes per millisecond.
const SLOWEST: usize = 1_000;
/// The most that may wait for any peer, as a multiple of the budget.
const MOST: usize = 16;

/// The messages of one turn for one peer, and their size in bytes.
type Batch = (Said, usize);

enum Said {
    Queues(Vec<(QueueId, QueueMessage)>),
    Direct(Vec<Direct>),
}

/// Takes messages for a peer while its link is up. When the link breaks, the handle takes nothing
/// any more, even if there is a new link.
#[derive(Clone)]
pub struct LinkHandle {
    open: Arc<AtomicBool>,
    waiting: Arc<Waiting>,
}

impl LinkHandle {
    pub(super) fn new(waiting: Arc<Waiting>) -> Self {
        Self { open: Arc::new(AtomicBool::new(true)), waiting }
    }

    /// Adds a turn's messages to the peer's stream, or drops them if the link is down. This never
    /// blocks. Instead the link is reset if more than the budget waits and the peer does not take
    /// any of it.
    pub fn send(&self, messages: Vec<(QueueId, QueueMessage)>) {
        if self.open.load(Relaxed) {
            let weight = messages.iter().map(|(_, message)| messages::weight(message)).sum();
            self.waiting.put(Said::Queues(messages), weight);
        }
    }

    /// The same for direct replies.
    pub fn send_direct(&self, messages: Vec<DirectMessage>) {
        self.send_unqueued(messages.into_iter().map(direct::encode).collect());
    }

    /// The same for notices about direct MQTT subscribers.
    pub fn send_notices(&self, notices: impl IntoIterator<Item = Notice>) {
        self.send_unqueued(notices.into_iter().map(subscribers::encode).collect());
    }

    fn send_unqueued(&self, messages: Vec<Direct>) {
        if self.open.load(Relaxed) && !messages.is_empty() {
            let weight = messages.iter().map(Direct::encoded_len).sum();
            self.waiting.put(Said::Direct(messages), weight);
        }
    }

    /// How many bytes wait for the peer.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.bytes()
    }

    pub(super) fn close(&self) {
        self.open.store(false, Relaxed);
    }
}

/// Tracks whether a peer takes the messages that wait for it.
struct Progress {
    /// The bytes that wait.
    bytes: AtomicUsize,
    began: Instant,
    /// When the peer counts as stalled unless it has taken more, in milliseconds since `began`.
    due: AtomicU64,
}

impl Progress {
    fn new() -> Self {
        Self { bytes: AtomicUsize::new(0), began: Instant::now(), due: AtomicU64::new(0) }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Notes that the peer has taken this many bytes. It gets as long for them as a slow network would need.
    fn takes(&self, bytes: usize) {
        let needs = u64::try_from(bytes / SLOWEST).unwrap_or(u64::MAX);
        self.due.store(self.now().saturating_add(needs).saturating_add(STALLED), Relaxed);
    }

    fn is_stalled(&self) -> bool {
        self.now() > self.due.load(Relaxed)
    }
}

/// The messages that wait for a stream.
pub(super) struct Waiting {
    queue: mpsc::UnboundedSender<Batch>,
    progress: Arc<Progress>,
    budget: usize,
    overflow: Notify,
    reset: Notify,
}

impl Waiting {
    fn new(budget: usize) -> (Arc<Self>, Turns) {
        let (queue, receiver) = mpsc::unbounded_channel();
        let progress = Arc::new(Progress::new());
        let turns = Turns { receiver, progress: progress.clone(), rest: VecDeque::new(), rest_direct: VecDeque::new() };
        (Arc::new(Self { queue, progress, budget, overflow: Notify::new(), reset: Notify::new() }), turns)
    }

    pub(super) fn bytes(&self) -> usize {
        self.progress.bytes.load(Relaxed)
    }

    /// Ends the stream and drops what waits for it.
    pub(super) fn reset(&self) {
        self.reset.notify_one();
    }

    fn put(&self, messages: Said, weight: usize) {
        let before = self.progress.bytes.fetch_add(weight, Relaxed);
        if before == 0 {
            self.progress.takes(0);
        }
        // Much may wait for a peer that keeps taking it. For any other, the dialer ends the stream.
        if before > self.budget && (self.progress.is_stalled() || before > self.budget * MOST) {
            self.overflow.notify_one();
            return;
        }
        // This fails if the stream has ended. Its link is about to go down then.
        let _ = self.queue.send((messages, weight));
    }
}

/// The contents of the stream after its hello: all waiting messages. Small batches are combined
/// into one message of the stream, and large ones are split.
pub(super) struct Turns {
    receiver: mpsc::UnboundedReceiver<Batch>,
    progress: Arc<Progress>,
    rest: VecDeque<(QueueId, QueueMessage)>,
    rest_direct: VecDeque<Direct>,
}

/// The messages of one turn of the stream.
#[derive(Default)]
pub(super) struct Outbound {
    pub(super) messages: Vec<(QueueId, QueueMessage)>,
    pub(super) direct: Vec<Direct>,
    /// At least their weight, in bytes.
    pub(super) weight: usize,
}

impl Outbound {
    /// The turn for a peer that accepts no attachments.
    pub(super) fn into_plain(self) -> Turn {
        Turn { direct: self.direct, ..turns::encode_plain(self.messages) }
    }
}

impl Stream for Turns {
    type Item = Outbound;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Outbound>> {
        let this = &mut *self;
        if this.rest.is_empty() && this.rest_direct.is_empty() {
            match this.receiver.poll_recv(context) {
                Poll::Ready(Some(batch)) => this.take(batch),
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
        let mut turn = Outbound::default();
        let mut weight = 0;
        loop {
            if let Some(message) = this.rest_direct.front() {
                weight += message.encoded_len();
                if weight > TURN_BYTES && !turn.direct.is_empty() {
                    break;
                }
                turn.direct.extend(this.rest_direct.pop_front());
                continue;
            }
            let Some((_, message)) = this.rest.front() else {
                match this.receiver.try_recv() {
                    Ok(batch) => this.take(batch),
                    Err(_) => break,
                }
                continue;
            };
            weight += messages::weight(message);
            if weight > TURN_BYTES && !(turn.messages.is_empty() && turn.direct.is_empty()) {
                break;
            }
            turn.messages.extend(this.rest.pop_front());
        }
        this.progress.takes(weight);
        Poll::Ready(Some(Outbound { weight, ..turn }))
    }
}

impl Turns {
    fn take(&mut self, (messages, weight): Batch) {
        self.progress.bytes.fetch_sub(weight, Relaxed);
        match messages {
            Said::Queues(messages) => self.rest.extend(messages),
            Said::Direct(messages) => self.rest_direct.extend(messages),
        }
    }
}

/// Why there is no stream to a peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("the peer does not support plain frames")]
    NoFrames,
    #[error("cannot connect: {0}")]
    Connect(#[from] tonic::transport::Error),
    #[error("no answer within {0:?}")]
    Silent(Duration),
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error("the answer names no process")]
    NoWelcome,
    #[error("the address belongs to node {0}")]
    OtherNode(NodeId),
    #[error(transparent)]
    Stale(#[from] super::state::Stale),
    #[error("the peer is not reading: more than {0} bytes have been queued for too long")]
    Overflow(usize),
    #[error("it ended the stream")]
    Ended,
    #[error("its own stream ended")]
    Halved,
}

/// Keeps one dialer for each peer in the list.
pub(super) async fn dial_all(links: Arc<Inner>, mut peers: watch::Receiver<Vec<(NodeId, SocketAddr)>>) {
    let mut dialers: FxHashMap<(NodeId, SocketAddr), CancellationToken> = FxHashMap::default();
    loop {
        let listed = peers.borrow_and_update().clone();
        dialers.retain(|peer, stop| {
            let keep = listed.contains(peer);
            if !keep {
                stop.cancel();
            }
            keep
        });
        for (node, address) in listed {
            if node == links.config.me.node {
                continue;
            }
            dialers.entry((node, address)).or_insert_with(|| {
                let stop = links.stop.child_token();
                let dialer = dial(links.clone(), node, address);
                let stopped = stop.clone();
                tokio::spawn(async move { stopped.run_until_cancelled(dialer).await });
                stop
            });
        }
        let ended = links.stop.run_until_cancelled(peers.changed()).await;
        if !matches!(ended, Some(Ok(()))) {
            // The node is stopping, or membership has ended, after which the list cannot change any more.
            links.stop.cancelled().await;
            return;
        }
    }
}

async fn dial(links: Arc<Inner>, node: NodeId, address: SocketAddr) {
    let (shortest, longest) = links.config.backoff;
    let mut backoff = shortest;
    let mut said = String::new();
    loop {
        let mut outgoing = Outgoing { links: &links, node, address, met: false };
        let Err(error) = match frames::speak(&mut outgoing).await {
            Err(DialError::NoFrames) => grpc::speak(&mut outgoing).await,
            ended => ended,
        };
        let (error, met) = (error.to_string(), outgoing.met);
        // Log the same error only once, not at every attempt.
        if met || error != said {
            tracing::warn!(%node, %address, %error, "no link to peer");
            said = error;
        }
        if met {
            backoff = shortest;
        }
        let jitter = rand::rng().random_range(0.5..1.0);
        sleep(backoff.mul_f64(jitter)).await;
        backoff = (backoff * 2).min(longest);
    }
}

/// The first turn of a stream to this node.
pub(super) fn hello(config: &LinkConfig, to: NodeId) -> Turn {
    let from = Some(messages::process_out(config.me));
    Turn { hello: Some(Hello { protocol: PROTOCOL, cluster: config.cluster.0, from, to: to.0 }), ..Turn::default() }
}

/// One attempt at a stream to a peer, whatever carries it.
pub(super) struct Outgoing<'a> {
    pub(super) links: &'a Inner,
    pub(super) node: NodeId,
    pub(super) address: SocketAddr,
    /// Whether the peer has accepted it.
    met: bool,
}

impl Outgoing<'_> {
    /// Where messages wait for the stream, and where they come out.
    pub(super) fn queue(&self) -> (Arc<Waiting>, Turns) {
        Waiting::new(self.links.config.budget)
    }

    /// Checks the peer's answer to the hello, and keeps the stream for as long as it is `carried`.
    pub(super) async fn run(
        &mut self,
        answer: LinkAnswer,
        waiting: Arc<Waiting>,
        carried: impl Future<Output = Result<Infallible, DialError>>,
    ) -> Result<Infallible, DialError> {
        let Self { links, node, .. } = *self;
        let process = messages::process_in(answer.welcome.ok_or(DialError::NoWelcome)?);
        if process.node != node {
            return Err(DialError::OtherNode(process.node));
        }
        let _guard = Guard { links, node, stream: links.peers.welcomed(process, waiting.clone())? };
        self.met = true;
        tokio::select! {
            biased;
            ended = carried => ended,
            () = waiting.overflow.notified() => Err(DialError::Overflow(links.config.budget)),
            () = waiting.reset.notified() => Err(DialError::Halved),
        }
    }
}

/// Reports the end of the stream, however it ends.
struct Guard<'a> {
    links: &'a Inner,
    node: NodeId,
    stream: u64,
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.links.peers.outgoing_ended(self.node, self.stream);
    }
}
