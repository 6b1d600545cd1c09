//! The clients of the chaos drill. Each protocol's file describes flows, and [`Clients`] keeps them connected.

mod amqp;
mod archive;
mod flow;
mod kafka;
mod limits;
mod mqtt;
mod probe;
mod queues;
mod stomp_amqp10;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use warren_amqp_client::Uri;
use warren_http_client::Target;

pub(super) use self::amqp::{PREFETCH, next_delivery, next_event};
pub(super) use self::archive::{OFFLOADED, restored};
use self::flow::{Client, Phase, Session};
pub(super) use self::flow::{Flow, OPTIONS, Running};
pub(super) use self::probe::{PROBE, Probed, probe};
pub(super) use self::queues::{SECOND_VHOST, between_sites, rebound, spilled};

/// The pause before a client connects again.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// A set of flows that test one feature or protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Classic and quorum queues in two virtual hosts, a queue that is purged, deleted and declared again, and one that
    /// gets a new binding for every batch.
    Queues,
    /// Queues that keep a backlog of small or large messages until the faults have ended. The state of one is on disk.
    Idle,
    /// Messages of up to 256 KiB.
    Large,
    /// Priorities, delays, partitions, message groups and dead letters.
    Features,
    /// Both overflow modes, TTLs, a redrive into a deduplicating queue, and transactions.
    Limits,
    /// A queue with STOMP clients.
    Stomp,
    /// A queue with AMQP 1.0 clients.
    Amqp10,
    /// Streams, over AMQP 0-9-1 and the stream protocol.
    Stream,
    /// A consumer group, transactions and a compacted topic.
    Kafka,
    /// A persistent session and retained messages.
    Mqtt,
    /// Two backlogs and a stream that are offloaded to a bucket. It adds bucket faults, and archives the other workloads.
    Archive,
}

impl Workload {
    /// The workloads that need no bucket.
    pub(super) const LOCAL: [Self; 10] = [
        Self::Queues,
        Self::Idle,
        Self::Large,
        Self::Features,
        Self::Limits,
        Self::Stomp,
        Self::Amqp10,
        Self::Stream,
        Self::Kafka,
        Self::Mqtt,
    ];

    pub(super) fn flows(self) -> Vec<Flow> {
        match self {
            Self::Queues => queues::plain(),
            Self::Idle => queues::idle(),
            Self::Large => vec![queues::large()],
            Self::Features => queues::features(),
            Self::Limits => limits::flows(),
            Self::Stomp => vec![stomp_amqp10::stomp()],
            Self::Amqp10 => vec![stomp_amqp10::amqp10()],
            Self::Stream => [vec![queues::stream()], stream::flows()].concat(),
            Self::Kafka => kafka::flows(),
            Self::Mqtt => mqtt::flows(),
            Self::Archive => archive::flows(),
        }
    }
}

/// A node's listener.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) site: usize,
    /// The listener's section in the configuration.
    pub(super) listener: &'static str,
    pub(super) uri: Uri,
    /// The node's HTTP API.
    pub(super) api: Target,
}

/// The listeners of all nodes that currently exist.
#[derive(Clone, Default)]
struct Endpoints(Arc<RwLock<Vec<Endpoint>>>);

impl Endpoints {
    /// The flow's listener on a random node of a site.
    fn choose(&self, flow: &Flow, site: usize, random: &mut SmallRng) -> Option<Uri> {
        Some(Uri { vhost: flow.vhost.to_owned(), ..self.any(flow.listener, site, random)?.uri })
    }

    fn any(&self, listener: &str, site: usize, random: &mut SmallRng) -> Option<Endpoint> {
        self.0.read().iter().filter(|it| it.site == site && it.listener == listener).choose(random).cloned()
    }
}

/// The tasks of all clients. Dropping this value disconnects them.
pub(super) struct Clients {
    endpoints: Endpoints,
    /// Ends all sessions.
    disconnected: Arc<Notify>,
    runtime: Handle,
    tasks: JoinSet<()>,
    random: SmallRng,
}

impl Clients {
    pub(super) fn new(runtime: &Handle, seed: u64) -> Self {
        let random = SmallRng::seed_from_u64(seed);
        Self {
            endpoints: Endpoints::default(),
            disconnected: Arc::default(),
            runtime: runtime.clone(),
            tasks: JoinSet::new(),
            random,
        }
    }

    /// Sets the listeners for new connections.
    pub(super) fn connect_to(&self, endpoints: Vec<Endpoint>) {
        *self.endpoints.0.write() = endpoints;
    }

    /// Keeps all clients away until the next [`Self::connect_to`], including those that reconnect within a session.
    pub(super) fn disconnect(&self) {
        self.connect_to(Vec::new());
        self.disconnected.notify_waiters();
    }

    /// Starts the flow's publisher and its consumers.
    pub(super) fn start(&mut self, running: &Arc<Running>) {
        let prepare = running.flow.prepare.map(|session| self.persist(running, session, 0, 0));
        let publish = self.persist(running, running.flow.publisher, 0, 0);
        let readers: Vec<_> = running
            .flow
            .readers
            .iter()
            .map(|it| (it.starts, self.persist(running, it.session, it.site, it.copy)))
            .collect();
        let running = Arc::clone(running);
        let flow = async move {
            if let Some(prepare) = prepare {
                prepare.await;
            }
            let mut consumers = JoinSet::new();
            for (starts, consume) in readers {
                let running = Arc::clone(&running);
                consumers.spawn(async move {
                    if starts == Phase::Drain {
                        running.draining().await;
                    }
                    consume.await;
                });
            }
            tokio::join!(publish, consumers.join_all());
        };
        self.tasks.spawn_on(flow, &self.runtime);
    }

    /// Starts only the flow's consumers.
    pub(super) fn read(&mut self, running: &Arc<Running>) {
        for reader in &running.flow.readers {
            let consume = self.persist(running, reader.session, reader.site, reader.copy);
            self.tasks.spawn_on(consume, &self.runtime);
        }
    }

    pub(super) fn stop(&mut self) {
        self.tasks.abort_all();
    }

    /// Runs a session on random nodes of a site until it succeeds.
    fn persist(
        &mut self,
        running: &Arc<Running>,
        session: Session,
        site: usize,
        copy: usize,
    ) -> impl Future<Output = ()> + use<> {
        let running = Arc::clone(running);
        let endpoints = self.endpoints.clone();
        let mut random = SmallRng::from_rng(&mut self.random);
        let disconnected = Arc::clone(&self.disconnected);
        async move {
            loop {
                let disconnected = disconnected.notified();
                if let Some(uri) = endpoints.choose(&running.flow, site, &mut random) {
                    let random = SmallRng::from_rng(&mut random);
                    let endpoints = endpoints.clone();
                    let client = Client { running: Arc::clone(&running), uri, random, endpoints, site, copy };
                    tokio::select! {
                        result = session(client) => match result {
                            Ok(()) => return,
                            Err(error) => *running.last_error.lock() = Some(error.to_string()),
                        },
                        () = disconnected => {}
                    }
                }
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        }
    }
}
