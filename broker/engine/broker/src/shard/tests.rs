//! Three nodes in one process. Shards, links and stores are real; the catalog is a fake that applies every request
//! immediately.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use warren_message::Message;
use warren_queue_messages::{ConsumerKey, ConsumerSpec};
use warren_replication::message::SettleReason;
use warren_replication::step::Write;
use warren_shard::step::{CatalogRequest, Input, Local, QueueInfo, QueueStatus, ToChannel};
use warren_store::{ClusterId, LogStore, MemoryStore, Options, open};
use warren_types::{
    Assignment, Boot, Damage, Epoch, Incarnation, Index, NodeId, Offset, Process, QueueId, Session, Version,
};

use super::{CatalogRequests, Shards, ShardsConfig, now};
use crate::delivery::events;
use crate::peer::{LinkConfig, Links};

const QUEUE: QueueId = QueueId(1);
const CONNECTION: u64 = 7;
const CHANNEL: u16 = 1;
const DEADLINE: Duration = Duration::from_secs(60);

fn process(node: u64, boot: u64) -> Process {
    Process { node: NodeId(node), incarnation: Incarnation(node), boot: Boot(boot) }
}

/// The catalog: one queue on three nodes.
struct Catalog {
    state: Mutex<CatalogState>,
}

struct CatalogState {
    assignment: Assignment,
    nodes: BTreeMap<Process, Shards>,
}

impl Catalog {
    fn new() -> Arc<Self> {
        let members = (1..=3).map(|node| process(node, 1).member()).collect();
        let assignment = Assignment {
            epoch: Epoch(1),
            version: Version(1),
            leader: Some(process(1, 1)),
            replicas: (1..=3).map(NodeId).collect(),
            isr: members,
            min_in_sync: 2,
            ..Assignment::default()
        };
        Arc::new(Self { state: Mutex::new(CatalogState { assignment, nodes: BTreeMap::new() }) })
    }

    fn register(&self, process: Process, shards: &Shards) {
        let mut state = self.state.lock();
        state.nodes.insert(process, shards.clone());
        let damaged = shards.damaged().iter().map(|(_, damage)| (process, *damage));
        state.assignment.damaged = damaged.collect();
        state.assignment.version = state.assignment.version.next();
        state.broadcast(|| Input::Registered(process.node, process.boot));
        state.broadcast_state();
    }

    /// Replaces a dead leader by another one.
    fn elect(&self, dead: Process, leader: Process) {
        let mut state = self.state.lock();
        state.nodes.remove(&dead);
        let assignment = &mut state.assignment;
        assignment.predecessor = assignment.leader.replace(leader);
        assignment.epoch = assignment.epoch.next();
        assignment.version = assignment.version.next();
        assignment.isr.remove(&dead.member());
        state.broadcast_state();
    }

    fn in_sync(&self) -> usize {
        self.state.lock().assignment.isr.len()
    }
}

impl CatalogState {
    fn broadcast(&self, input: impl Fn() -> Input) {
        self.nodes.values().for_each(|shards| shards.catalog(input()));
    }

    fn broadcast_state(&self) {
        let live: BTreeSet<Process> = self.nodes.keys().copied().collect();
        self.broadcast(|| Input::Live(live.clone()));
        self.broadcast(|| Input::Lease(now().plus_micros(3_600_000_000)));
        self.broadcast(|| Input::Queue(self.queue_info()));
    }

    fn queue_info(&self) -> QueueInfo {
        QueueInfo {
            queue: QUEUE,
            assignment: Arc::new(self.assignment.clone()),
            handover: None,
            avoided: Vec::new(),
            bypass_floor: 0,
            witnesses: BTreeMap::new(),
            generation: 0,
            auto_delete: false,
            rules: Arc::default(),
        }
    }
}

impl CatalogRequests for Catalog {
    fn request(&self, requests: Vec<(QueueId, CatalogRequest)>) {
        let mut state = self.state.lock();
        for (_, request) in requests {
            let current = &mut state.assignment;
            match request {
                CatalogRequest::Isr { from, isr, .. }
                    if (from.epoch, from.version) == (current.epoch, current.version) =>
                {
                    current.version = current.version.next();
                    current.isr = isr;
                }
                CatalogRequest::Isr { .. } => {}
                // The copies are no longer damaged.
                CatalogRequest::Damaged(None) => {
                    current.version = current.version.next();
                    current.damaged.clear();
                }
                request => panic!("unexpected request {request:?}"),
            }
        }
        state.broadcast_state();
    }
}

struct Node {
    process: Process,
    shards: Shards,
    links: Links,
    address: SocketAddr,
    server: JoinHandle<()>,
    peers: watch::Sender<Vec<(NodeId, SocketAddr)>>,
}

impl Node {
    async fn start(catalog: &Arc<Catalog>, me: Process, store: Arc<dyn LogStore>, address: Option<SocketAddr>) -> Self {
        let shards = Shards::start(ShardsConfig {
            memory: warren_memory::Budget::default(),
            bucket: None,
            me,
            count: 2,
            settings: warren_shard::Settings::new(warren_convert::CODEC),
            store,
            catalog: catalog.clone(),
            transfers: mpsc::unbounded_channel().0,
            incidents: Default::default(),
        })
        .unwrap();
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let listener = TcpListener::bind(address.unwrap_or(any)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let config = LinkConfig::new(me, ClusterId(1));
        let links = Links::new(config, Arc::new(shards.clone()));
        let serving = links.clone().serve(listener, Default::default());
        let server = tokio::spawn(async move { serving.await.unwrap() });
        let (peers, listed) = watch::channel(Vec::new());
        links.dial(listed);
        catalog.register(me, &shards);
        Self { process: me, shards, links, address, server, peers }
    }

    async fn kill(self) {
        self.links.stop();
        self.server.abort();
        let _ = self.server.await;
        self.shards.stop().await;
    }

    async fn leads(&self) -> Option<QueueStatus> {
        self.shards.statuses().await.into_iter().find(|status| status.queue == QUEUE && status.leading)
    }
}

fn introduce(nodes: &[&Node]) {
    let all: Vec<_> = nodes.iter().map(|node| (node.process.node, node.address)).collect();
    nodes.iter().for_each(|node| drop(node.peers.send_replace(all.clone())));
}

/// A client's channel on a node.
struct Client<'a> {
    node: &'a Node,
    events: events::Receiver,
    session: Session,
    published: u64,
    unconfirmed: BTreeSet<u64>,
    delivered: Vec<(Offset, Bytes, bool)>,
    attached: bool,
}

impl<'a> Client<'a> {
    fn connect(node: &'a Node) -> Self {
        let (to, events) = events::channel(None);
        node.shards.register(CONNECTION, to);
        let session = Session::new(node.process, CONNECTION, CHANNEL, 0);
        Self {
            node,
            events,
            session,
            published: 0,
            unconfirmed: BTreeSet::new(),
            delivered: Vec::new(),
            attached: false,
        }
    }

    fn publish(&mut self, bodies: impl IntoIterator<Item = u64>) {
        let mut messages = Vec::new();
        for body in bodies {
            self.published += 1;
            self.unconfirmed.insert(self.published);
            let body = Bytes::from(body.to_string());
            messages.push((self.published, Message { body, ..Message::default() }));
        }
        self.node.shards.submit(vec![(QUEUE, Local::Publish { session: self.session, messages })]);
    }

    fn key(&self) -> ConsumerKey {
        ConsumerKey { process: self.node.process, connection: CONNECTION, channel: CHANNEL, number: 1 }
    }

    fn consume(&self) {
        let spec = ConsumerSpec { tag: Bytes::from_static(b"tag"), ..ConsumerSpec::new(self.key()) };
        self.node.shards.submit(vec![(QUEUE, Local::Consume { spec: Box::new(spec), cancel_on_failover: false })]);
    }

    /// Handles events until the condition holds, and acknowledges all deliveries.
    async fn until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let end = Instant::now() + DEADLINE;
        while !done(self) {
            let left = end.saturating_duration_since(Instant::now());
            let Ok(Some(events)) = timeout(left, self.events.recv()).await else {
                panic!(
                    "{what}: not in time; {} unconfirmed, {} delivered",
                    self.unconfirmed.len(),
                    self.delivered.len()
                )
            };
            let mut acks = Vec::new();
            for (_, event) in events {
                match event {
                    ToChannel::Confirmed(_, confirms) => {
                        let ranges: Vec<(u64, u64)> = confirms.iter().map(|confirm| confirm.range()).collect();
                        self.unconfirmed
                            .retain(|sequence| !ranges.iter().any(|(first, last)| (first..=last).contains(&sequence)));
                    }
                    ToChannel::Deliver { offset, redelivered, message, .. } => {
                        acks.push(offset);
                        self.delivered.push((offset, message.body, redelivered));
                    }
                    ToChannel::Consuming { attached, .. } => self.attached = attached,
                    other => panic!("{other:?}"),
                }
            }
            if !acks.is_empty() {
                let count = u32::try_from(acks.len()).unwrap();
                self.node.shards.submit(vec![
                    (QUEUE, Local::Written(self.key(), count)),
                    (QUEUE, Local::Settle(acks, SettleReason::Acked)),
                ]);
            }
        }
    }

    fn bodies(&self) -> Vec<u64> {
        self.delivered.iter().map(|(_, body, _)| std::str::from_utf8(body).unwrap().parse().unwrap()).collect()
    }
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let end = Instant::now() + DEADLINE;
    while !holds().await {
        assert!(Instant::now() < end, "{what}: not in time");
        sleep(Duration::from_millis(10)).await;
    }
}

fn rocks(directory: &Path, name: &str) -> Arc<dyn LogStore> {
    open(directory.join(name), &Options::new(name)).unwrap()
}

/// `host` must be a loopback address where nothing else listens, so that the first leader's port is still free when it
/// restarts.
async fn a_queue_survives_its_leader(
    host: [u8; 4],
    stores: [Arc<dyn LogStore>; 3],
    reopen: impl FnOnce() -> Arc<dyn LogStore>,
) {
    let catalog = Catalog::new();
    let [one, two, three] = stores;
    let a = Node::start(&catalog, process(1, 1), one, Some((host, 0).into())).await;
    let b = Node::start(&catalog, process(2, 1), two, None).await;
    let c = Node::start(&catalog, process(3, 1), three, None).await;
    introduce(&[&a, &b, &c]);

    // Publish through one mirror, and consume through the other.
    let mut publisher = Client::connect(&b);
    let mut consumer = Client::connect(&c);
    consumer.consume();
    consumer.until("attached", |client| client.attached).await;
    for batch in 0..20 {
        publisher.publish(batch * 50..(batch + 1) * 50);
    }
    publisher.until("confirms", |client| client.unconfirmed.is_empty()).await;
    consumer.until("deliveries", |client| client.delivered.len() == 1000).await;
    assert_eq!(consumer.bodies(), (0..1000).collect::<Vec<_>>());
    eventually("all settled", async || a.leads().await.is_some_and(|s| s.ready == 0 && s.unacked == 0)).await;

    // The leader dies during publishing. Clients notice nothing.
    publisher.publish(1000..1500);
    let dead = a.process;
    let address = a.address;
    a.kill().await;
    publisher.publish(1500..2000);
    catalog.elect(dead, b.process);
    publisher.until("confirms of the successor", |client| client.unconfirmed.is_empty()).await;
    consumer.until("deliveries of the successor", |client| client.delivered.len() >= 2000).await;
    assert_eq!(consumer.bodies(), (0..2000).collect::<Vec<_>>(), "each once, in order");
    assert_eq!(catalog.in_sync(), 2);

    // The old leader comes back, catches up, and is in sync again.
    let a = Node::start(&catalog, process(1, 2), reopen(), Some(address)).await;
    introduce(&[&a, &b, &c]);
    publisher.publish(2000..2100);
    publisher.until("confirms meanwhile", |client| client.unconfirmed.is_empty()).await;
    eventually("in sync again", async || catalog.in_sync() == 3).await;
    eventually("the same log everywhere", async || {
        let leader = b.leads().await.unwrap();
        let mirror = a.shards.statuses().await.into_iter().find(|status| status.queue == QUEUE).unwrap();
        !mirror.leading && mirror.log == leader.log && leader.log.0 == leader.log.2
    })
    .await;
    for node in [a, b, c] {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_survives_its_leader_in_memory() {
    let stores: [Arc<MemoryStore>; 3] = std::array::from_fn(|_| Arc::new(MemoryStore::new()));
    let first = stores[0].clone();
    let reopen = move || {
        first.crash(0).unwrap();
        first as Arc<dyn LogStore>
    };
    a_queue_survives_its_leader([127, 0, 0, 3], stores.map(|store| store as Arc<dyn LogStore>), reopen).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_survives_its_leader_on_disk() {
    let directory = tempfile::tempdir().unwrap();
    let stores = ["a", "b", "c"].map(|name| rocks(directory.path(), name));
    // The killed node's last threads release the directory a little later.
    let reopen = || {
        let end = Instant::now() + DEADLINE;
        loop {
            match open(directory.path().join("a"), &Options::new("a")) {
                Ok(store) => return store as Arc<dyn LogStore>,
                Err(error) => assert!(Instant::now() < end, "{error}"),
            }
            std::thread::yield_now();
        }
    };
    a_queue_survives_its_leader([127, 0, 0, 4], stores, reopen).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_entry_is_repaired_from_other_replicas() {
    let catalog = Catalog::new();
    let stores: [Arc<MemoryStore>; 3] = std::array::from_fn(|_| Arc::new(MemoryStore::new()));
    let start = async |number: u64, boot| {
        let store = stores[usize::try_from(number).unwrap() - 1].clone();
        Node::start(&catalog, process(number, boot), store, None).await
    };
    let a = start(1, 1).await;
    let b = start(2, 1).await;
    let c = start(3, 1).await;
    introduce(&[&a, &b, &c]);
    let mut publisher = Client::connect(&a);
    for batch in 0..20 {
        publisher.publish(batch * 50..(batch + 1) * 50);
        publisher.until("confirms", |client| client.unconfirmed.is_empty()).await;
    }
    b.kill().await;

    let read = || stores[1].read(QUEUE, Index(7), 1).unwrap().remove(0);
    let intact = read();
    let mut flipped = intact.to_vec();
    *flipped.last_mut().unwrap() ^= 1;
    let write = Write::Rewrite { entries: vec![(Index(7), flipped.into())], over: None };
    stores[1].commit(&[(QUEUE, Some(write))]).unwrap();
    let b = start(2, 2).await;
    assert_eq!(b.shards.damaged(), [(QUEUE, Damage { entry: Index(7), lost: false, unsynced: false })]);
    introduce(&[&a, &b, &c]);
    eventually("whole again", async || {
        let status = b.shards.status(QUEUE).await.unwrap();
        status.damage.is_none() && status.log.0 == status.log.2 && catalog.state.lock().assignment.damaged.is_empty()
    })
    .await;
    assert_eq!((read(), catalog.in_sync()), (intact, 3));
    for node in [a, b, c] {
        node.kill().await;
    }
}

/// A catalog that makes the first turns with a request last for several ticks, as on a starved machine.
struct SlowCatalog {
    turns: watch::Sender<u32>,
}

impl CatalogRequests for SlowCatalog {
    fn request(&self, _: Vec<(QueueId, CatalogRequest)>) {
        self.turns.send_modify(|turns| *turns += 1);
        if *self.turns.borrow() < 30 {
            tokio::task::block_in_place(|| std::thread::sleep(Duration::from_millis(150)));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_whose_turns_outlast_a_tick_still_reads_its_mailbox() {
    let (sender, mut turns) = watch::channel(0);
    // A handover that has timed out needs ticks, and repeats its request in every turn.
    let mut settings = warren_shard::Settings::new(warren_convert::CODEC);
    settings.drain_timeout = 0;
    settings.replica.proposal_retry = 0;
    let shards = Shards::start(ShardsConfig {
        memory: warren_memory::Budget::default(),
        bucket: None,
        me: process(1, 1),
        count: 1,
        settings,
        store: Arc::new(MemoryStore::new()),
        catalog: Arc::new(SlowCatalog { turns: sender }),
        transfers: mpsc::unbounded_channel().0,
        incidents: Default::default(),
    })
    .unwrap();
    let info = Catalog::new().state.lock().queue_info();
    shards.catalog(Input::Queue(QueueInfo { handover: Some(NodeId(2)), ..info }));
    timeout(DEADLINE, turns.wait_for(|turns| *turns >= 3)).await.unwrap().unwrap();

    let observed = turns.clone();
    let answer = shards.of(QUEUE).inspect(move |_| Some(*observed.borrow()));
    let sent_at = *turns.borrow();
    let read_at = answer.await.unwrap();
    assert!(read_at <= sent_at + 2, "mail from turn {sent_at} was read after turn {read_at}");
    shards.stop().await;
}
