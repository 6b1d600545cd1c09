//! This node's streams to its peers. For each peer, one task dials, performs the handshake, and redials when the stream
//! breaks. All shards add their messages for a peer to one send queue.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBuilder};
use prost::Message as _;
use rustc_hash::FxHashMap;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use warren_memory::{Pool, Reservation};
use warren_peer::direct::DirectMessage;
use warren_peer::link::{Direct, Hello, LinkAnswer, Turn};
use warren_peer::subscribers::{self, Notice};
use warren_peer::{direct, messages, turns};
use warren_queue_messages::QueueMessage;
use warren_types::{NodeId, QueueId};

use super::{Inner, LinkConfig, PROTOCOL, TURN_BYTES, Weight, frames, grpc};

/// A peer is stalled if it has accepted nothing for this many milliseconds, plus the transfer time of its last turn.
const STALL_TIMEOUT_MS: u64 = 10_000;
/// The slowest supported network, in bytes per millisecond. It determines the transfer time of a turn.
const MIN_BYTES_PER_MS: usize = 1_000;
/// Direct replies have no backpressure, so they are dropped beyond this multiple of the budget.
const REPLY_BUDGET_FACTOR: usize = 4;
/// The hard limit of a send queue, as a multiple of the budget.
const MAX_BUDGET_FACTOR: usize = 16;

/// The messages of one turn for one peer.
struct Batch {
    messages: Payload,
    /// Their size in bytes.
    weight: usize,
    /// Accounts for the deliveries among them.
    deliveries: Option<Reservation>,
}

enum Payload {
    Queues(Vec<(QueueId, QueueMessage)>),
    Direct(Vec<Direct>),
}

/// Sends messages to a peer while its link is up. Once the link breaks, the handle discards all messages, even if there
/// is a new link.
#[derive(Clone)]
pub struct LinkHandle {
    open: Arc<AtomicBool>,
    waiting: Arc<SendQueue>,
}

impl LinkHandle {
    pub(super) fn new(waiting: Arc<SendQueue>) -> Self {
        Self { open: Arc::new(AtomicBool::new(true)), waiting }
    }

    /// Queues a turn's messages for the peer, or drops them if the link is down. Never blocks; instead, the link is
    /// reset if the queue exceeds the budget and the peer is stalled.
    pub fn send(&self, messages: Vec<(QueueId, QueueMessage)>) {
        if self.open.load(Relaxed) {
            let weight = Weight::of(&messages);
            let deliveries = (weight.deliveries > 0).then(|| self.deliveries().charge(weight.deliveries));
            self.waiting.put(Batch { messages: Payload::Queues(messages), weight: weight.total, deliveries });
        }
    }

    /// Like [`Self::send`], for direct replies.
    pub fn send_direct(&self, messages: Vec<DirectMessage>) {
        self.send_unqueued(messages.into_iter().map(direct::encode).collect());
    }

    /// Like [`Self::send`], for notices about direct MQTT subscribers.
    pub fn send_notices(&self, notices: impl IntoIterator<Item = Notice>) {
        self.send_unqueued(notices.into_iter().map(subscribers::encode).collect());
    }

    fn send_unqueued(&self, messages: Vec<Direct>) {
        if self.open.load(Relaxed) && !messages.is_empty() {
            let weight = messages.iter().map(Direct::encoded_len).sum();
            self.waiting.put(Batch { messages: Payload::Direct(messages), weight, deliveries: None });
        }
    }

    /// The bytes queued for the peer.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.bytes()
    }

    /// Whether more than [`LinkConfig::budget`] is queued for the peer.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.waiting() > self.waiting.budget
    }

    pub(crate) fn has_room_for_replies(&self) -> bool {
        self.waiting() / REPLY_BUDGET_FACTOR <= self.waiting.budget
    }

    /// Accounts for the deliveries that are queued for the peer.
    pub(crate) fn deliveries(&self) -> &Pool {
        &self.waiting.deliveries
    }

    /// Limits the entries in flight to the peer's mirrors that are catching up.
    pub(crate) fn catch_up(&self) -> &Pool {
        &self.waiting.catch_up
    }

    pub(super) fn close(&self) {
        self.open.store(false, Relaxed);
    }
}

/// Tracks whether a peer drains its send queue.
struct Progress {
    /// The queued bytes.
    bytes: AtomicUsize,
    began: Instant,
    /// The time at which the peer counts as stalled unless it accepts more, in milliseconds since `began`.
    due: AtomicU64,
}

impl Progress {
    fn new() -> Self {
        Self { bytes: AtomicUsize::new(0), began: Instant::now(), due: AtomicU64::new(0) }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Records that this many bytes were passed to the stream, and extends the deadline by their transfer time.
    fn record_sent(&self, bytes: usize) {
        let transfer_time = u64::try_from(bytes / MIN_BYTES_PER_MS).unwrap_or(u64::MAX);
        self.due.store(self.now().saturating_add(transfer_time).saturating_add(STALL_TIMEOUT_MS), Relaxed);
    }

    fn is_stalled(&self) -> bool {
        self.now() > self.due.load(Relaxed)
    }
}

/// The producer side of a stream's send queue.
pub(super) struct SendQueue {
    queue: mpsc::UnboundedSender<Batch>,
    progress: Arc<Progress>,
    budget: usize,
    deliveries: Pool,
    catch_up: Pool,
    overflow: Notify,
    reset: Notify,
}

impl SendQueue {
    fn new(config: &LinkConfig) -> (Arc<Self>, Turns) {
        let (queue, receiver) = mpsc::unbounded_channel();
        let progress = Arc::new(Progress::new());
        let turns = Turns {
            receiver,
            progress: progress.clone(),
            pending: VecDeque::new(),
            pending_deliveries: None,
            pending_direct: VecDeque::new(),
        };
        let queue = Self {
            queue,
            progress,
            budget: config.budget,
            deliveries: Pool::new(config.window),
            catch_up: Pool::new(config.budget / 3),
            overflow: Notify::new(),
            reset: Notify::new(),
        };
        (Arc::new(queue), turns)
    }

    pub(super) fn bytes(&self) -> usize {
        self.progress.bytes.load(Relaxed)
    }

    /// Closes the stream and drops its queued messages.
    pub(super) fn reset(&self) {
        self.reset.notify_one();
    }

    fn put(&self, batch: Batch) {
        let before = self.progress.bytes.fetch_add(batch.weight, Relaxed);
        if before == 0 {
            self.progress.record_sent(0);
        }
        // A peer that makes progress may exceed the budget, up to the hard limit. Otherwise the dialer closes the
        // stream.
        if before > self.budget && (self.progress.is_stalled() || before > self.budget * MAX_BUDGET_FACTOR) {
            self.overflow.notify_one();
            return;
        }
        // This fails only if the stream has ended, in which case the link is about to go down.
        let _ = self.queue.send(batch);
    }
}

/// The consumer side of a stream's send queue. It combines small batches into one turn, and splits large ones.
pub(super) struct Turns {
    receiver: mpsc::UnboundedReceiver<Batch>,
    progress: Arc<Progress>,
    pending: VecDeque<(QueueId, QueueMessage)>,
    /// Accounts for the deliveries in `pending`.
    pending_deliveries: Option<Reservation>,
    pending_direct: VecDeque<Direct>,
}

/// The messages of one turn of the stream.
#[derive(Default)]
pub(super) struct Outbound {
    pub(super) messages: Vec<(QueueId, QueueMessage)>,
    pub(super) direct: Vec<Direct>,
    /// An upper bound on their weight, in bytes.
    pub(super) weight: usize,
    /// Accounts for the deliveries of the batches that end in this turn.
    pub(super) deliveries: Option<Reservation>,
}

impl Outbound {
    fn add_deliveries(&mut self, more: Option<Reservation>) {
        match (&mut self.deliveries, more) {
            (Some(deliveries), Some(more)) => deliveries.resize(deliveries.bytes() + more.bytes()),
            (None, more) => self.deliveries = more,
            (_, None) => {}
        }
    }

    /// The turn for a peer that accepts no attachments.
    pub(super) fn into_plain(self) -> Turn {
        Turn { direct: self.direct, ..turns::encode_plain(self.messages) }
    }
}

impl Stream for Turns {
    type Item = Outbound;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Outbound>> {
        let this = &mut *self;
        let mut turn = Outbound::default();
        if this.pending.is_empty() && this.pending_direct.is_empty() {
            let Some(batch) = ready!(this.receiver.poll_recv(context)) else { return Poll::Ready(None) };
            this.take(batch, &mut turn);
        }
        loop {
            if let Some(message) = this.pending_direct.front() {
                turn.weight += message.encoded_len();
                if turn.weight > TURN_BYTES && !turn.direct.is_empty() {
                    break;
                }
                turn.direct.extend(this.pending_direct.pop_front());
            } else if let Some((_, message)) = this.pending.front() {
                turn.weight += messages::weight(message);
                if turn.weight > TURN_BYTES && !(turn.messages.is_empty() && turn.direct.is_empty()) {
                    break;
                }
                turn.messages.extend(this.pending.pop_front());
                if this.pending.is_empty() {
                    turn.add_deliveries(this.pending_deliveries.take());
                }
            } else if let Ok(batch) = this.receiver.try_recv() {
                this.take(batch, &mut turn);
            } else {
                break;
            }
        }
        this.progress.record_sent(turn.weight);
        Poll::Ready(Some(turn))
    }
}

impl Turns {
    /// Adds a whole batch to the turn if it fits, and otherwise makes it pending. No older message may be pending.
    fn take(&mut self, Batch { messages, weight, deliveries }: Batch, turn: &mut Outbound) {
        self.progress.bytes.fetch_sub(weight, Relaxed);
        match messages {
            Payload::Queues(messages) if turn.weight + weight > TURN_BYTES => {
                self.pending = messages.into();
                self.pending_deliveries = deliveries;
            }
            Payload::Queues(messages) => {
                turn.weight += weight;
                turn.add_deliveries(deliveries);
                if turn.messages.is_empty() {
                    turn.messages = messages;
                } else {
                    turn.messages.extend(messages);
                }
            }
            Payload::Direct(messages) => self.pending_direct.extend(messages),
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
    #[error("the address belongs to {0}")]
    OtherNode(String),
    #[error(transparent)]
    Stale(#[from] super::state::Stale),
    #[error("the peer is not reading: more than {0} bytes have been queued for too long")]
    Overflow(usize),
    #[error("the peer closed the connection")]
    Ended,
    #[error("the connection from the peer has closed")]
    ReverseStreamEnded,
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
                warren_tasks::spawn("peer-dialer", async move { stopped.run_until_cancelled(dialer).await });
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
    // Jitter adds up to 100 %, so the series uses half of the nominal delays.
    let series = ExponentialBuilder::new().with_min_delay(shortest / 2).with_max_delay(longest / 2);
    let backoff = series.with_jitter().without_max_times();
    let mut delays = backoff.build();
    let mut last_error = String::new();
    loop {
        let mut outgoing = Outgoing { links: &links, node, address, is_accepted: false };
        let Err(error) = match frames::run_outgoing(&mut outgoing).await {
            Err(DialError::NoFrames) => grpc::run_outgoing(&mut outgoing).await,
            ended => ended,
        };
        let error = error.to_string();
        let is_accepted = outgoing.is_accepted;
        // Log the same error only once, not at every attempt.
        if is_accepted || error != last_error {
            tracing::warn!(node = links.peers.name(node), %address, %error, "no link to peer");
            last_error = error;
        }
        if is_accepted {
            delays = backoff.build();
        }
        sleep(delays.next().unwrap_or(longest)).await;
    }
}

/// The first turn of a stream to the node `to`.
pub(super) fn hello(config: &LinkConfig, to: NodeId) -> Turn {
    let from = Some(messages::process_out(config.me));
    Turn { hello: Some(Hello { protocol: PROTOCOL, cluster: config.cluster.0, from, to: to.0 }), ..Turn::default() }
}

/// One attempt to open a stream to a peer, on either transport.
pub(super) struct Outgoing<'a> {
    pub(super) links: &'a Inner,
    pub(super) node: NodeId,
    pub(super) address: SocketAddr,
    /// Whether the peer has accepted the stream.
    is_accepted: bool,
}

impl Outgoing<'_> {
    /// Creates the send queue of the stream.
    pub(super) fn queue(&self) -> (Arc<SendQueue>, Turns) {
        SendQueue::new(&self.links.config)
    }

    /// Validates the peer's response to the hello, and keeps the stream registered until `transport` ends or the stream
    /// is reset.
    pub(super) async fn run(
        &mut self,
        answer: LinkAnswer,
        waiting: Arc<SendQueue>,
        transport: impl Future<Output = Result<Infallible, DialError>>,
    ) -> Result<Infallible, DialError> {
        let Self { links, node, .. } = *self;
        let process = messages::process_in(answer.welcome.ok_or(DialError::NoWelcome)?);
        if process.node != node {
            return Err(DialError::OtherNode(self.links.peers.name(process.node)));
        }
        let _guard = Guard { links, node, stream: links.peers.outgoing_accepted(process, waiting.clone())? };
        self.is_accepted = true;
        tokio::select! {
            biased;
            ended = transport => ended,
            () = waiting.overflow.notified() => Err(DialError::Overflow(links.config.budget)),
            () = waiting.reset.notified() => Err(DialError::ReverseStreamEnded),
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
