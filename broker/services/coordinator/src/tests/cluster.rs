//! Streams in memory, behind a network that loses, delays and repeats requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};
use warren_types::{Epoch, QueueId};

use crate::Coordinator;
use crate::limits::Limits;
use crate::ports::{Cluster, Failure, OpenTransaction, Pending, Position, Term};
use crate::transaction::Producer;

pub(super) const TABLE: QueueId = QueueId(1);
pub(super) const STREAMS: [QueueId; 2] = [QueueId(2), QueueId(3)];
pub(super) const LIMITS: Limits = Limits {
    max_groups: 10_000,
    max_transactional_ids: 10_000,
    max_offsets: 50_000,
    min_offset_retention: Duration::from_secs(7 * 86_400),
    max_transaction_timeout: Duration::from_secs(3600),
};

#[derive(Default)]
struct Session {
    epoch: i16,
    ended: u64,
    open: Option<(u64, Vec<u64>)>,
}

#[derive(Default)]
pub(super) struct Stream {
    pub(super) positions: BTreeMap<Bytes, Position>,
    /// The values of committed transactions.
    pub(super) committed: Vec<u64>,
    producers: BTreeMap<i64, Session>,
}

impl Stream {
    pub(super) fn append(&mut self, producer: Producer, value: u64) -> bool {
        let session = self.producers.get_mut(&producer.id).filter(|session| session.epoch == producer.epoch);
        session.and_then(|session| session.open.as_mut()).map(|(_, values)| values.push(value)).is_some()
    }

    /// The number of the index's entries.
    pub(super) fn entries(&self) -> usize {
        self.positions.keys().filter(|name| name.starts_with(b"o")).count()
    }

    pub(super) fn open_transactions(&self) -> Vec<Producer> {
        let open = self.producers.iter().filter(|(_, session)| session.open.is_some());
        open.map(|(id, session)| Producer { id: *id, epoch: session.epoch }).collect()
    }
}

pub(super) struct World {
    pub(super) streams: BTreeMap<QueueId, Stream>,
    pub(super) random: SmallRng,
    /// The probability that a request times out, and takes effect late or never.
    pub(super) faults: f64,
    /// How long conditional writes to streams other than the table take.
    pub(super) offset_delay: Duration,
    /// How long writes of the index's entries take.
    pub(super) entry_delay: Duration,
    /// The most entries of the index.
    pub(super) max_entries: usize,
    /// Whether all nodes are upgraded.
    pub(super) supports_index: bool,
    /// The streams without a leader. Requests to them time out.
    pub(super) down: BTreeSet<QueueId>,
    /// The number of requests to streams other than the table.
    pub(super) stream_requests: usize,
    /// The nodes that believe to be the coordinator. The last one is right.
    pub(super) coordinators: Vec<u64>,
    /// The reports of unreadable records.
    pub(super) unreadable: Vec<String>,
    /// How often all transactional IDs or groups were listed.
    pub(super) listings: usize,
    started: Instant,
}

#[derive(Clone)]
pub(super) struct Node {
    number: u64,
    pub(super) world: Arc<Mutex<World>>,
}

/// Two nodes with their coordinators. Node 0 coordinates.
pub(super) fn start(seed: u64) -> (Node, [Coordinator; 2]) {
    start_with(seed, LIMITS)
}

pub(super) fn start_with(seed: u64, limits: Limits) -> (Node, [Coordinator; 2]) {
    let world = Arc::new(Mutex::new(World {
        streams: STREAMS.into_iter().chain([TABLE]).map(|id| (id, Stream::default())).collect(),
        random: SmallRng::seed_from_u64(seed),
        faults: 0.0,
        offset_delay: Duration::ZERO,
        entry_delay: Duration::ZERO,
        max_entries: usize::MAX,
        supports_index: true,
        down: BTreeSet::new(),
        stream_requests: 0,
        coordinators: vec![0],
        unreadable: Vec::new(),
        listings: 0,
        started: Instant::now(),
    }));
    let coordinators =
        [0, 1].map(|number| Coordinator::new(Arc::new(Node { number, world: world.clone() }), limits, Arc::default()));
    coordinators.iter().for_each(|coordinator| drop(tokio::spawn(coordinator.clone().run())));
    (Node { number: 0, world }, coordinators)
}

impl Node {
    pub(super) fn with<T>(&self, stream: QueueId, action: impl FnOnce(&mut Stream) -> T) -> T {
        action(self.world.lock().streams.get_mut(&stream).unwrap())
    }

    fn request<T: Send + 'static>(
        &self,
        stream: QueueId,
        delay: Duration,
        action: impl Fn(&mut Stream) -> Result<T, Failure> + Send + 'static,
    ) -> Pending<T> {
        let node = self.clone();
        let mut world = self.world.lock();
        world.stream_requests += usize::from(stream != TABLE);
        if world.down.contains(&stream) {
            return Box::pin(async {
                sleep(Duration::from_secs(30)).await;
                Err(Failure::Unavailable)
            });
        }
        if !world.streams.contains_key(&stream) {
            return Box::pin(std::future::ready(Err(Failure::Deleted)));
        }
        let faults = world.faults;
        let fails = world.random.random_bool(faults);
        let is_late = world.random.random_bool(0.7);
        let is_repeated = world.random.random_bool(faults);
        let delay = delay + Duration::from_millis(world.random.random_range(0..if fails { 3000 } else { 20 }));
        let result = tokio::spawn(async move {
            sleep(delay).await;
            if fails && !is_late {
                return Err(Failure::Unavailable);
            }
            if is_repeated {
                _ = node.with(stream, &action);
            }
            node.with(stream, &action)
        });
        Box::pin(async move { if fails { Err(Failure::Unavailable) } else { result.await.unwrap() } })
    }
}

impl Cluster for Node {
    fn report_unreadable(&self, _: QueueId, text: String) {
        self.world.lock().unreadable.push(text);
    }

    fn now(&self) -> u64 {
        u64::try_from(self.world.lock().started.elapsed().as_millis()).unwrap()
    }

    fn coordinator_stream(&self, _: &str) -> Option<QueueId> {
        Some(TABLE)
    }

    fn term(&self, _: &str) -> Option<Term> {
        self.world.lock().coordinators.contains(&self.number).then_some(Term { stream: TABLE, epoch: Epoch(1) })
    }

    fn confirm_term<'a>(&'a self, _: &'a str, _: Term) -> BoxFuture<'a, Result<bool, Failure>> {
        let read = self.position(TABLE, Bytes::new());
        Box::pin(async move { read.await.map(|_| self.world.lock().coordinators.last() == Some(&self.number)) })
    }

    fn vhosts(&self) -> Vec<String> {
        vec!["/".into()]
    }

    fn supports_index(&self) -> bool {
        self.world.lock().supports_index
    }

    fn streams(&self, _: &str) -> Vec<QueueId> {
        self.world.lock().streams.keys().copied().filter(|stream| *stream != TABLE).collect()
    }

    fn check_leader(&self, stream: QueueId) -> Result<(), Failure> {
        let world = self.world.lock();
        world.streams.get(&stream).ok_or(Failure::Deleted)?;
        if world.down.contains(&stream) { Err(Failure::Unavailable) } else { Ok(()) }
    }

    fn led_streams(&self, vhost: &str) -> Vec<QueueId> {
        self.streams(vhost)
    }

    fn position(&self, stream: QueueId, name: Bytes) -> Pending<Option<Position>> {
        self.request(stream, Duration::ZERO, move |stream| Ok(stream.positions.get(&name).cloned()))
    }

    fn positions(&self, stream: QueueId, prefix: Bytes) -> Pending<Vec<(Bytes, Position)>> {
        self.world.lock().listings += usize::from(stream == TABLE && matches!(prefix[..], [] | [b'g' | b't']));
        self.request(stream, Duration::ZERO, move |stream| {
            Ok(stream.positions.clone().into_iter().filter(|(name, _)| name.starts_with(&prefix)).collect())
        })
    }

    fn is_foreign(&self, stream: QueueId, _: Bytes) -> Pending<bool> {
        self.request(stream, Duration::ZERO, |_| Ok(false))
    }

    fn swap(&self, stream: QueueId, name: Bytes, expected: Option<u64>, new: Option<Position>) -> Pending<bool> {
        let time = self.now();
        let is_entry = stream == TABLE && name.starts_with(b"o");
        let (delay, max_entries) = match &*self.world.lock() {
            world if is_entry => (world.entry_delay, world.max_entries),
            world => (if stream == TABLE { Duration::ZERO } else { world.offset_delay }, usize::MAX),
        };
        self.request(stream, delay, move |stream| {
            if expected.is_none() && new.is_some() && stream.entries() >= max_entries {
                return Err(Failure::Full);
            }
            let matches = stream.positions.get(&name).map(|position| position.offset) == expected;
            match new.clone() {
                Some(new) if matches => _ = stream.positions.insert(name.clone(), Position { time, ..new }),
                None if matches => _ = stream.positions.remove(&name),
                _ => {}
            }
            Ok(matches)
        })
    }

    fn begin(&self, stream: QueueId, producer: Producer, number: u64) -> Pending<()> {
        self.request(stream, Duration::ZERO, move |stream| {
            let session = stream.producers.entry(producer.id).or_default();
            if producer.epoch < session.epoch || number <= session.ended {
                return Err(Failure::Fenced);
            }
            session.epoch = producer.epoch;
            assert_eq!(session.open.get_or_insert((number, Vec::new())).0, number, "two open transactions");
            Ok(())
        })
    }

    fn end(&self, stream: QueueId, producer: Producer, number: u64, commit: bool) -> Pending<()> {
        self.request(stream, Duration::ZERO, move |stream| {
            let session = stream.producers.entry(producer.id).or_default();
            if number > session.ended {
                session.ended = number;
                session.epoch = session.epoch.max(producer.epoch);
                stream.committed.extend(session.open.take().filter(|_| commit).into_iter().flat_map(|open| open.1));
            }
            Ok(())
        })
    }

    fn open_transactions(&self, stream: QueueId) -> Pending<Vec<OpenTransaction>> {
        let open = |producer| OpenTransaction { producer, first: None };
        self.request(stream, Duration::ZERO, move |stream| {
            Ok(stream.open_transactions().into_iter().map(open).collect())
        })
    }
}
