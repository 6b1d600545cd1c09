//! Direct reply-to: replies go straight from the replier's connection to the requester's channel, over a peer link if
//! they are on different nodes. They pass through no queue.
//!
//! A channel that consumes from the pseudo-queue [`QUEUE`] gets an [`Address`], and its publishes carry that address as
//! `reply-to`. A message that is published to an address through the default exchange is a reply.
//!
//! Replies are never stored. As in RabbitMQ, a reply is lost if the requester is gone, the link breaks, or the
//! requester does not read. Each connection and each link has a bounded buffer for replies.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::debug;
use warren_message::Message;
use warren_peer::direct::{DirectMessage, Payload};
use warren_types::NodeId;

use super::parked::{HasMessage, Parked};
use crate::peer::LinkHandle;
use crate::storage::spool::Spool;

/// The pseudo-queue that requesters consume from and name in `reply-to`.
pub const QUEUE: &str = "amq.rabbitmq.reply-to";
/// The prefix of every [`Address`] in its text form.
const PREFIX: &str = "amq.rabbitmq.reply-to.";

/// The maximum number of buffered replies per connection.
const MAX_BUFFERED: usize = 4096;
/// The maximum total size of a connection's buffered replies, in bytes.
const MAX_BUFFERED_BYTES: usize = 4 << 20;
/// Replies that wait behind this many others are copied, because each may keep a whole read buffer alive.
const MAX_SHARED: usize = 256;
/// The timeout for asking another node whether a requester exists.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// Identifies a channel that consumes direct replies: its node, and a secret by which that node
/// finds the channel. Its text form is `amq.rabbitmq.reply-to.NODE.SECRET`, both in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    node: NodeId,
    secret: u128,
}

impl Address {
    /// Parses a routing key or queue name. Returns `None` if it is not an address.
    #[must_use]
    pub fn parse(name: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(name.strip_prefix(PREFIX.as_bytes())?).ok()?;
        let (node, secret) = text.split_once('.')?;
        if node.len() != 16 || secret.len() != 32 {
            return None;
        }
        let node = NodeId(u64::from_str_radix(node, 16).ok()?);
        Some(Self { node, secret: u128::from_str_radix(secret, 16).ok()? })
    }

    /// Whether a name is reserved for direct replies, so that no queue may have it.
    #[must_use]
    pub fn is_reserved(name: &str) -> bool {
        name.starts_with(QUEUE)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{:016x}.{:032x}", self.node.0, self.secret)
    }
}

/// A reply for a channel of this connection.
#[derive(Debug)]
pub struct Reply {
    /// The channel's number.
    pub channel: u16,
    /// The number of the channel's consumer.
    pub consumer: u64,
    /// The reply.
    pub message: Message,
}

impl HasMessage for Reply {
    fn message(&mut self) -> &mut Message {
        &mut self.message
    }
}

/// The replies that wait to be written to one connection.
#[derive(Debug)]
pub struct Inbox {
    sender: mpsc::Sender<Reply>,
    receiver: mpsc::Receiver<Reply>,
    /// Precede those in `receiver`.
    parked: Parked<Reply>,
    bytes: Arc<AtomicUsize>,
}

impl Default for Inbox {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_BUFFERED);
        Self { sender, receiver, parked: Parked::default(), bytes: Arc::default() }
    }
}

impl Inbox {
    /// Waits for the next reply.
    pub async fn next(&mut self) -> Reply {
        if let Some(reply) = self.parked.pop_front() {
            return self.taken(reply);
        }
        loop {
            // `recv` never returns `None`, because `self.sender` keeps the channel open.
            if let Some(reply) = self.receiver.recv().await {
                return self.taken(reply);
            }
        }
    }

    /// The next reply, if one is waiting.
    pub fn next_now(&mut self) -> Option<Reply> {
        let reply = self.parked.pop_front().or_else(|| self.receiver.try_recv().ok())?;
        Some(self.taken(reply))
    }

    /// Keeps the replies within the memory budget while the connection takes none. The task is woken for further ones.
    pub fn park(&mut self, cx: &mut Context<'_>, spool: &Spool) {
        while let Poll::Ready(Some(reply)) = self.receiver.poll_recv(cx) {
            if self.parked.len() < MAX_BUFFERED && !spool.is_exhausted() {
                self.parked.push_back(reply);
            } else {
                drop(self.taken(reply));
                debug!("dropped a direct reply: the requester is not reading");
            }
        }
        self.parked.limit(|| spool);
    }

    fn taken(&self, reply: Reply) -> Reply {
        self.bytes.fetch_sub(reply.message.weight(), Relaxed);
        reply
    }
}

/// The requesters on this node, and the links to the other nodes.
#[derive(Debug)]
pub struct Direct {
    node: NodeId,
    state: Mutex<State>,
    requests: AtomicU64,
}

#[derive(Default)]
struct State {
    requesters: FxHashMap<u128, Requester>,
    links: FxHashMap<NodeId, LinkHandle>,
    queries: FxHashMap<u64, oneshot::Sender<bool>>,
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State").field("requesters", &self.requesters.len()).finish_non_exhaustive()
    }
}

struct Requester {
    channel: u16,
    consumer: u64,
    sender: mpsc::Sender<Reply>,
    bytes: Arc<AtomicUsize>,
}

impl Requester {
    fn take(&self, message: Message) {
        let weight = message.weight();
        let has_room = self.bytes.fetch_add(weight, Relaxed) <= MAX_BUFFERED_BYTES;
        let Some(permit) = self.sender.try_reserve().ok().filter(|_| has_room) else {
            self.bytes.fetch_sub(weight, Relaxed);
            debug!("dropped a direct reply: the requester is not reading");
            return;
        };
        let message = if MAX_BUFFERED - self.sender.capacity() > MAX_SHARED { message.detached() } else { message };
        permit.send(Reply { channel: self.channel, consumer: self.consumer, message });
    }
}

impl Direct {
    /// Starts without requesters and links.
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self { node, state: Mutex::default(), requests: AtomicU64::new(0) }
    }

    /// Registers a requester, whose replies go to this inbox.
    pub fn open(&self, inbox: &Inbox, channel: u16, consumer: u64) -> Address {
        let address = Address { node: self.node, secret: rand::random() };
        let sender = inbox.sender.clone();
        let bytes = Arc::clone(&inbox.bytes);
        self.state.lock().requesters.insert(address.secret, Requester { channel, consumer, sender, bytes });
        address
    }

    /// Removes a requester.
    pub fn close(&self, address: Address) {
        self.state.lock().requesters.remove(&address.secret);
    }

    /// Sends replies. Those whose requester or link is gone are dropped.
    pub fn send(&self, replies: Vec<(Address, Message)>) {
        let mut remote: FxHashMap<NodeId, Vec<DirectMessage>> = FxHashMap::default();
        let state = self.state.lock();
        for (address, message) in replies {
            if address.node != self.node {
                let message = DirectMessage { secret: address.secret, payload: Payload::Reply(message) };
                remote.entry(address.node).or_default().push(message);
            } else if let Some(requester) = state.requesters.get(&address.secret) {
                requester.take(message);
            }
        }
        for (node, messages) in remote {
            if let Some(link) = state.links.get(&node).filter(|link| link.has_room_for_replies()) {
                link.send_direct(messages);
            }
        }
    }

    /// Whether the requester still exists. Returns `false` if its node is unreachable.
    pub fn is_present(&self, address: Address) -> impl Future<Output = bool> + Send + use<> {
        let mut state = self.state.lock();
        let (answer, answered) = oneshot::channel();
        match state.links.get(&address.node) {
            _ if address.node == self.node => {
                // This cannot fail: `answered` is still in scope.
                let _ = answer.send(state.requesters.contains_key(&address.secret));
            }
            Some(link) => {
                let request = self.requests.fetch_add(1, Relaxed);
                link.send_direct(vec![DirectMessage { secret: address.secret, payload: Payload::Ask(request) }]);
                state.queries.retain(|_, query| !query.is_closed());
                state.queries.insert(request, answer);
            }
            None => {}
        }
        async move { matches!(timeout(PRESENCE_TIMEOUT, answered).await, Ok(Ok(true))) }
    }

    /// Registers the link to a node when it is up.
    pub fn up(&self, node: NodeId, link: LinkHandle) {
        self.state.lock().links.insert(node, link);
    }

    /// Forgets the link to a node when it is broken.
    pub fn down(&self, node: NodeId) {
        self.state.lock().links.remove(&node);
    }

    /// Handles replies, presence queries and their responses from another node.
    pub fn messages(&self, from: NodeId, messages: Vec<DirectMessage>) {
        let mut answers = Vec::new();
        let mut state = self.state.lock();
        for DirectMessage { secret, payload } in messages {
            match payload {
                Payload::Reply(message) => {
                    if let Some(requester) = state.requesters.get(&secret) {
                        requester.take(message);
                    }
                }
                Payload::Ask(request) => {
                    let exists = state.requesters.contains_key(&secret);
                    let payload = if exists { Payload::Present(request) } else { Payload::Absent(request) };
                    answers.push(DirectMessage { secret, payload });
                }
                Payload::Present(request) | Payload::Absent(request) => {
                    if let Some(query) = state.queries.remove(&request) {
                        // The receiver is gone if the query has timed out.
                        let _ = query.send(matches!(payload, Payload::Present(_)));
                    }
                }
            }
        }
        if let Some(link) = state.links.get(&from).filter(|_| !answers.is_empty()) {
            link.send_direct(answers);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn message(size: usize) -> Message {
        Message { body: Bytes::from(vec![7; size]), ..Message::default() }
    }

    #[test]
    fn addresses_round_trip_and_other_names_are_rejected() {
        let address = Address { node: NodeId(0xabc), secret: 17 };
        assert_eq!(Address::parse(address.to_string().as_bytes()), Some(address));
        for other in ["", QUEUE, "amq.rabbitmq.reply-to.", "amq.rabbitmq.reply-to.1.2", "amq.gen-x"] {
            assert_eq!(Address::parse(other.as_bytes()), None);
        }
        assert!(Address::is_reserved(QUEUE) && !Address::is_reserved("amq.rabbitmq.x"));
    }

    #[tokio::test]
    async fn a_reply_reaches_only_its_registered_requester() {
        let direct = Direct::new(NodeId(1));
        let mut inbox = Inbox::default();
        let address = direct.open(&inbox, 3, 9);
        assert!(direct.is_present(address).await);
        let unknown = Address { secret: address.secret ^ 1, ..address };
        direct.send(vec![(unknown, message(1)), (address, message(2))]);
        let reply = inbox.next().await;
        assert_eq!((reply.channel, reply.consumer, reply.message), (3, 9, message(2)));
        direct.close(address);
        assert!(!direct.is_present(address).await);
        assert!(!direct.is_present(Address { node: NodeId(2), ..address }).await, "there is no link to that node");
        direct.send(vec![(address, message(1))]);
        assert!(inbox.next_now().is_none());
    }

    #[test]
    fn the_buffer_of_a_requester_that_does_not_read_is_bounded() {
        let direct = Direct::new(NodeId(1));
        let mut inbox = Inbox::default();
        let address = direct.open(&inbox, 1, 1);
        let large = MAX_BUFFERED_BYTES / 4;
        direct.send((0..100).map(|_| (address, message(large))).collect());
        let taken = std::iter::from_fn(|| inbox.next_now()).count();
        assert!((4..=6).contains(&taken), "{taken}");
        direct.send((0..2 * MAX_BUFFERED).map(|_| (address, message(0))).collect());
        assert_eq!(std::iter::from_fn(|| inbox.next_now()).count(), MAX_BUFFERED);
        assert_eq!(inbox.bytes.load(Relaxed), 0);
    }

    #[test]
    fn parked_replies_move_to_the_spool_and_keep_their_order() {
        let spool = Spool::new(warren_memory::Pool::new(1), &std::env::temp_dir(), 0);
        let direct = Direct::new(NodeId(1));
        let mut inbox = Inbox::default();
        let address = direct.open(&inbox, 1, 1);
        direct.send(vec![(address, message(1_000))]);
        inbox.park(&mut Context::from_waker(std::task::Waker::noop()), &spool);
        assert_eq!(spool.bytes_on_disk(), 1_000);
        direct.send(vec![(address, message(2))]);
        assert!(std::iter::from_fn(|| inbox.next_now()).map(|reply| reply.message).eq([1_000, 2].map(message)));
        assert_eq!(inbox.bytes.load(Relaxed), 0);
    }

    #[test]
    fn a_backlog_of_replies_keeps_no_further_buffers_alive() {
        let direct = Direct::new(NodeId(1));
        let inbox = Inbox::default();
        let address = direct.open(&inbox, 1, 1);
        direct.send((0..MAX_SHARED).map(|_| (address, message(1))).collect());
        let buffer = Bytes::from(vec![7; 1000]);
        direct.send(vec![(address, Message { body: buffer.slice(..10), ..Message::default() })]);
        assert_eq!(inbox.bytes.load(Relaxed), MAX_SHARED + 10);
        assert!(buffer.is_unique());
    }
}
