//! Tests links between nodes on loopback.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use warren_peer::link::link_client::LinkClient;
use warren_peer::link::{Hello, Turn};
use warren_peer::messages;
use warren_queue_messages::QueueMessage;
use warren_replication::message::MirrorMessage;
use warren_store::ClusterId;
use warren_types::{Boot, Epoch, Incarnation, Index, NodeId, Process, QueueId, Version};

use super::{LinkConfig, LinkEvents, LinkHandle, Links, PROTOCOL, TURN_BYTES, frames, grpc};

const CLUSTER: ClusterId = ClusterId(77);
const DEADLINE: Duration = Duration::from_secs(60);

fn process(node: u64, boot: u64) -> Process {
    Process { node: NodeId(node), incarnation: Incarnation(node * 10), boot: Boot(boot) }
}

fn durable(index: u64) -> (QueueId, QueueMessage) {
    (
        QueueId(1),
        QueueMessage::Mirror(MirrorMessage::Durable {
            epoch: Epoch(1),
            version: Version(1),
            index: Index(index),
            received: false,
        }),
    )
}

fn large(number: u8, bytes: usize) -> (QueueId, QueueMessage) {
    let checkpoint = Bytes::from(vec![number; bytes]);
    (
        QueueId(1),
        QueueMessage::Mirror(MirrorMessage::Install { epoch: Epoch(1), version: Version(1), checkpoint, reset: None }),
    )
}

/// What a node's links have reported.
#[derive(Default)]
struct Recorded {
    ups: Vec<Process>,
    downs: Vec<Process>,
    messages: Vec<(Process, QueueId, QueueMessage)>,
    link: Option<LinkHandle>,
    old_links: Vec<LinkHandle>,
    /// Whether to keep the permits instead of dropping them.
    keeps_permits: bool,
    permits: Vec<OwnedSemaphorePermit>,
}

#[derive(Default)]
struct Recorder {
    recorded: Mutex<Recorded>,
    changed: Notify,
}

impl Recorder {
    /// Waits until the reports satisfy a condition.
    async fn until<T>(&self, what: &str, mut found: impl FnMut(&mut Recorded) -> Option<T>) -> T {
        let waiting = async {
            loop {
                let changed = self.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if let Some(value) = found(&mut self.recorded.lock()) {
                    return value;
                }
                changed.await;
            }
        };
        timeout(DEADLINE, waiting).await.unwrap_or_else(|_| panic!("{what}: not within {DEADLINE:?}"))
    }
}

impl LinkEvents for Recorder {
    fn up(&self, process: Process, link: LinkHandle) {
        let mut recorded = self.recorded.lock();
        recorded.ups.push(process);
        recorded.link = Some(link);
        self.changed.notify_waiters();
    }

    fn down(&self, process: Process) {
        let mut recorded = self.recorded.lock();
        recorded.downs.push(process);
        let link = recorded.link.take();
        recorded.old_links.extend(link);
        self.changed.notify_waiters();
    }

    fn messages(&self, from: Process, messages: Vec<(QueueId, QueueMessage)>, permit: OwnedSemaphorePermit) {
        let mut recorded = self.recorded.lock();
        recorded.messages.extend(messages.into_iter().map(|(queue, message)| (from, queue, message)));
        if recorded.keeps_permits {
            recorded.permits.push(permit);
        }
        self.changed.notify_waiters();
    }
}

struct Node {
    links: Links,
    events: Arc<Recorder>,
    address: SocketAddr,
    server: JoinHandle<()>,
    peers: watch::Sender<Vec<(NodeId, SocketAddr)>>,
}

impl Node {
    async fn start(me: Process, address: Option<SocketAddr>, adjust: impl FnOnce(&mut LinkConfig)) -> Self {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let listener = TcpListener::bind(address.unwrap_or(any)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut config = LinkConfig::new(me, CLUSTER);
        adjust(&mut config);
        let events = Arc::new(Recorder::default());
        let links = Links::new(config, events.clone());
        let serving = links.clone().serve(listener, Default::default());
        let server = tokio::spawn(async move { serving.await.unwrap() });
        let (peers, listed) = watch::channel(Vec::new());
        links.dial(listed);
        Self { links, events, address, server, peers }
    }

    fn set_peers(&self, others: &[&Node], ids: &[u64]) {
        let listed = others.iter().zip(ids).map(|(node, id)| (NodeId(*id), node.address)).collect();
        self.peers.send_replace(listed);
    }

    async fn up(&self) -> (Process, LinkHandle) {
        self.events.until("the link is up", |recorded| Some((*recorded.ups.last()?, recorded.link.clone()?))).await
    }

    async fn stop(self) -> SocketAddr {
        self.links.stop();
        self.server.abort();
        let _ = self.server.await;
        self.address
    }
}

async fn pair() -> (Node, Node) {
    let a = Node::start(process(1, 1), None, |_| {}).await;
    let b = Node::start(process(2, 1), None, |_| {}).await;
    a.set_peers(&[&b], &[2]);
    b.set_peers(&[&a], &[1]);
    (a, b)
}

fn indices(recorded: &Recorded) -> Vec<u64> {
    let index = |message: &QueueMessage| match message {
        QueueMessage::Mirror(MirrorMessage::Durable { index, .. }) => Some(index.0),
        _ => None,
    };
    recorded.messages.iter().filter_map(|(_, _, message)| index(message)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_arrive_in_order_both_ways() {
    let (a, b) = pair().await;
    let (at_b, to_b) = a.up().await;
    let (at_a, to_a) = b.up().await;
    assert_eq!((at_b, at_a), (process(2, 1), process(1, 1)));
    for index in 0..500 {
        to_b.send(vec![durable(2 * index), durable(2 * index + 1)]);
        to_a.send(vec![durable(index)]);
    }
    b.events.until("all messages at b", |recorded| (recorded.messages.len() == 1000).then_some(())).await;
    a.events.until("all messages at a", |recorded| (recorded.messages.len() == 500).then_some(())).await;
    assert_eq!(indices(&b.events.recorded.lock()), (0..1000).collect::<Vec<_>>());
    assert_eq!(indices(&a.events.recorded.lock()), (0..500).collect::<Vec<_>>());
    assert!(b.events.recorded.lock().messages.iter().all(|(from, _, _)| *from == process(1, 1)));
    let view = a.links.view();
    assert!(view.len() == 1 && view[0].up && view[0].node == NodeId(2), "{view:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_very_large_message_is_overtaken_only_by_other_queues() {
    let (a, b) = pair().await;
    let (_, to_b) = a.up().await;
    b.up().await;
    let other = |index| (QueueId(2), durable(index).1);
    let sent = [large(1, TURN_BYTES + 1), durable(1), other(2), large(2, TURN_BYTES + 1), durable(3)];
    to_b.send(sent.to_vec());
    b.events.until("all messages", |recorded| (recorded.messages.len() == sent.len()).then_some(())).await;
    let recorded = b.events.recorded.lock();
    let place = |(_, queue, message): &(Process, QueueId, QueueMessage)| {
        sent.iter().position(|sent| (sent.0, &sent.1) == (*queue, message)).unwrap()
    };
    let order: Vec<usize> = recorded.messages.iter().map(place).collect();
    assert_eq!(order.iter().filter(|nth| **nth != 2).collect::<Vec<_>>(), [&0, &1, &3, &4]);
    assert_eq!(order[0], 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_needs_both_directions() {
    let a = Node::start(process(1, 1), None, |_| {}).await;
    let b = Node::start(process(2, 1), None, |_| {}).await;
    a.set_peers(&[&b], &[2]);
    // Only one stream exists.
    let greeted = async {
        while b.links.view().first().is_none_or(|view| view.process.is_none()) {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, greeted).await.unwrap();
    assert!(!b.links.view()[0].up && b.events.recorded.lock().ups.is_empty());
    // Now the second stream is opened.
    b.set_peers(&[&a], &[1]);
    a.up().await;
    b.up().await;
}

/// §6.8: messages sent before a link broke never arrive after it has come up again, even if only one of its two streams
/// broke.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_stream_closes_the_reverse_stream() {
    let a = Node::start(process(1, 1), None, |config| config.budget = 1 << 20).await;
    let b = Node::start(process(2, 1), None, |_| {}).await;
    a.set_peers(&[&b], &[2]);
    b.set_peers(&[&a], &[1]);
    let (_, to_b) = a.up().await;
    let (_, first_to_a) = b.up().await;
    // More than a's budget waits for b, so a resets its stream to b, and only that one.
    let overflowed = async {
        while a.events.recorded.lock().downs.is_empty() {
            (0..3).for_each(|number| to_b.send(vec![large(number, 2 << 20)]));
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, overflowed).await.unwrap();
    b.events.until("b's link down", |recorded| (!recorded.downs.is_empty()).then_some(())).await;
    a.events.until("a's link up again", |recorded| (recorded.ups.len() == 2).then_some(())).await;
    let to_a = b.events.until("b's link up again", |recorded| recorded.link.clone()).await;
    first_to_a.send(vec![durable(7)]);
    to_a.send(vec![durable(8)]);
    a.events.until("the new message", |recorded| (!recorded.messages.is_empty()).then_some(())).await;
    assert_eq!(indices(&a.events.recorded.lock()), [8]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_turn_goes_in_several_messages_and_arrives_whole() {
    let (a, b) = pair().await;
    let (_, to_b) = a.up().await;
    to_b.send((0..5).map(|number| large(number, 5 << 20)).chain([durable(9), large(5, 20 << 20)]).collect());
    b.events.until("all messages", |recorded| (recorded.messages.len() == 7).then_some(())).await;
    let recorded = b.events.recorded.lock();
    let first_bytes: Vec<Option<u8>> = recorded
        .messages
        .iter()
        .map(|(_, _, message)| match message {
            QueueMessage::Mirror(MirrorMessage::Install { checkpoint, .. }) => Some(checkpoint[0]),
            _ => None,
        })
        .collect();
    assert_eq!(first_bytes, [Some(0), Some(1), Some(2), Some(3), Some(4), None, Some(5)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_peer_reconnects_and_old_handles_stay_closed() {
    let a = Node::start(process(1, 1), None, |_| {}).await;
    // Nothing else listens at this address, so the port is still free when the peer restarts.
    let own = SocketAddr::from(([127, 0, 0, 2], 0));
    let b = Node::start(process(2, 1), Some(own), |_| {}).await;
    a.set_peers(&[&b], &[2]);
    b.set_peers(&[&a], &[1]);
    let (_, first) = a.up().await;
    let address = b.stop().await;
    a.events.until("the link is down", |recorded| (!recorded.downs.is_empty()).then_some(())).await;
    assert_eq!(a.events.recorded.lock().downs[0], process(2, 1));

    // The listener belongs to a task that ends after the server.
    let released = async {
        while TcpListener::bind(address).await.is_err() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(DEADLINE, released).await.expect("the port is released");
    let b = Node::start(process(2, 2), Some(address), |_| {}).await;
    b.set_peers(&[&a], &[1]);
    let (again, second) = a
        .events
        .until("up again", |recorded| {
            Some((*recorded.ups.last().filter(|up| **up == process(2, 2))?, recorded.link.clone()?))
        })
        .await;
    assert_eq!(again, process(2, 2));
    b.up().await;
    first.send(vec![durable(1)]);
    second.send(vec![durable(2)]);
    b.events.until("messages", |recorded| (!recorded.messages.is_empty()).then_some(())).await;
    assert_eq!(indices(&b.events.recorded.lock()), [2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_link_to_a_stalled_peer_is_reset() {
    const BUDGET: usize = 8 << 20;
    let a = Node::start(process(1, 1), None, |config| config.budget = BUDGET).await;
    let b = Node::start(process(2, 1), None, |config| config.window = 1 << 20).await;
    b.events.recorded.lock().keeps_permits = true;
    a.set_peers(&[&b], &[2]);
    b.set_peers(&[&a], &[1]);
    let (_, to_b) = a.up().await;
    let mut sent = 0;
    let filling = async {
        while a.events.recorded.lock().downs.is_empty() {
            to_b.send(vec![large(1, 256 << 10)]);
            sent += 256 << 10;
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, filling).await.expect("the link is reset");
    assert!(sent >= BUDGET);
    // Only one window has arrived, plus the turn that filled it.
    let arrived = b.events.recorded.lock().messages.len() * (256 << 10);
    assert!(arrived <= (1 << 20) + TURN_BYTES, "{arrived} bytes arrived");

    // Both sides notice it, and the link comes back.
    b.events.until("down at b", |recorded| (!recorded.downs.is_empty()).then_some(())).await;
    {
        let mut recorded = b.events.recorded.lock();
        recorded.keeps_permits = false;
        recorded.permits.clear();
    }
    a.events.until("up again", |recorded| (recorded.ups.len() > 1).then_some(())).await;
    let (_, to_b) = a.up().await;
    to_b.send(vec![durable(5)]);
    b.events.until("messages again", |recorded| (indices(recorded) == [5]).then_some(())).await;
}

/// The error with which a node refuses a hello.
async fn refusal(node: &Node, hello: Hello) -> String {
    let mut client = LinkClient::connect(format!("http://{}", node.address)).await.unwrap();
    let turn = Turn { hello: Some(hello), ..Turn::default() };
    let in_frames = answers_to(node, &framed(&turn)).await;
    let response = client.link(tokio_stream::once(turn)).await.map(drop).expect_err("refused").message().to_owned();
    assert!(in_frames.ends_with(&response), "{in_frames}");
    response
}

fn framed(turn: &Turn) -> Vec<u8> {
    [&(turn.encoded_len() as u32).to_be_bytes(), &turn.encode_to_vec()[..]].concat()
}

/// Sends these frames to a node, and returns its output until it closes the connection.
async fn answers_to(node: &Node, frames: &[u8]) -> String {
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    let mut response = Vec::new();
    stream.write_all(&[frames::PREFACE, frames].concat()).await.unwrap();
    within(stream.read_to_end(&mut response)).await.unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn silence_and_bad_frames_end_a_stream_and_idleness_does_not() {
    let quick = |config: &mut LinkConfig| {
        config.keep_alive = Duration::from_millis(20);
        config.keep_alive_timeout = Duration::from_millis(200);
    };
    let a = Node::start(process(1, 1), None, quick).await;
    let b = Node::start(process(2, 1), None, quick).await;
    a.set_peers(&[&b], &[2]);
    b.set_peers(&[&a], &[1]);
    a.up().await;
    let hello = framed(&super::outgoing::hello(&LinkConfig::new(process(3, 1), CLUSTER), NodeId(1)));
    let cases: [(&[u8], &str); 4] = [
        (&[], "silent for 200ms"),
        (&[0, 0, 0, 9, 1], "silent for 200ms"),
        (&[255; 4], "a frame of 4294967295 bytes"),
        (&[0, 0, 0, 1, 255], "failed to decode"),
    ];
    for (more, expected) in cases {
        let response = answers_to(&a, &[&hello, more].concat()).await;
        assert!(response.contains(expected), "{response}");
    }
    assert_eq!(a.events.recorded.lock().downs, []);
}

#[tokio::test]
async fn a_peer_without_plain_frames_is_called_by_grpc() {
    let a = Node::start(process(1, 1), None, |_| {}).await;
    let mut b = Node::start(process(2, 1), None, |_| {}).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let inner = &b.links.inner;
    b.address = listener.local_addr().unwrap();
    let earlier = grpc::server(&inner.config).add_service(grpc::service(inner.clone()));
    tokio::spawn(earlier.serve_with_incoming(warren_trust::connections(listener, inner.config.trust.clone())));
    a.set_peers(&[&b], &[2]);
    b.set_peers(&[&a], &[1]);
    a.up().await.1.send(vec![durable(1), durable(2)]);
    b.events.until("messages", |recorded| (indices(recorded) == [1, 2]).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_hellos_are_rejected_with_the_reason() {
    let (a, b) = pair().await;
    a.up().await;
    b.up().await;
    let hello = |adjust: fn(&mut Hello)| {
        let mut hello =
            Hello { protocol: PROTOCOL, cluster: CLUSTER.0, from: Some(messages::process_out(process(3, 1))), to: 1 };
        adjust(&mut hello);
        hello
    };
    type Mutation = fn(&mut Hello);
    let cases: [(Mutation, &str); 6] = [
        (|hello| hello.cluster = 78, "belongs to cluster 000000000000004d, not to 000000000000004e"),
        (|hello| hello.protocol = 99, "this node uses protocol version 1, not 99"),
        (|hello| hello.to = 5, "this is node 1, not node 5"),
        (|hello| hello.from = Some(messages::process_out(process(1, 9))), "two nodes have the same name"),
        (
            |hello| hello.from = Some(messages::process_out(process(2, 0))),
            "has already connected with boot number 1; this is boot number 0",
        ),
        (|hello| hello.from = None, "the hello names no process"),
    ];
    for (adjust, expected) in cases {
        let response = refusal(&a, hello(adjust)).await;
        assert!(response.contains(expected), "{response}");
    }
    let mut client = LinkClient::connect(format!("http://{}", a.address)).await.unwrap();
    let nothing = client.link(tokio_stream::once(Turn::default())).await.err().unwrap();
    assert_eq!(nothing.message(), "the first message is not a hello");
    // The existing link is not affected.
    assert!(a.links.view().iter().any(|view| view.node == NodeId(2) && view.up && view.ups == 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_message_ends_the_stream() {
    let a = Node::start(process(1, 1), None, |_| {}).await;
    let mut client = LinkClient::connect(format!("http://{}", a.address)).await.unwrap();
    let hello =
        Hello { protocol: PROTOCOL, cluster: CLUSTER.0, from: Some(messages::process_out(process(3, 1))), to: 1 };
    let bad = warren_peer::link::QueueMessage { queue: 1, epoch: 1, ..Default::default() };
    let turns = [Turn { hello: Some(hello), ..Turn::default() }, Turn { messages: vec![bad], ..Turn::default() }];
    let mut answers = client.link(tokio_stream::iter(turns)).await.unwrap().into_inner();
    let welcome = answers.message().await.unwrap().unwrap().welcome.unwrap();
    assert_eq!(messages::process_in(welcome), process(1, 1));
    let ended = within(answers.message()).await.unwrap_err();
    assert!(ended.message().contains("a message of unknown kind"), "{ended}");
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(DEADLINE, future).await.expect("in time")
}
