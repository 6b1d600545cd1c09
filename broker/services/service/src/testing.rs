//! An in-memory cluster for tests: one node, a catalog without Raft, and queues whose status tests
//! can set.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::watch;
use warren_broker::auth::passwords::Passwords;
use warren_broker::delivery::direct::Direct;
use warren_broker::monitoring::counters::{Counters, ExchangeStats};
use warren_broker::monitoring::traces::TraceRecord;
use warren_broker::ports::{Broker, CatalogAccess, Events, Proposal, ProposalError, QueueAccess, Routing};
use warren_broker::routing::Routes;
use warren_broker::shard::ScheduledMessage;
use warren_broker::shard::StreamPositions;
use warren_catalog::balance::{Conditions, Weights};
use warren_catalog::{Addresses, Command, Outcome, State};
use warren_http_client::model::{NodeRow, Resources};
use warren_membership::Usage;
use warren_replication::positions::StoredPosition;
use warren_shard::step::{Local, QueueStatus};
use warren_store::CommitStats;
use warren_types::{Boot, Incarnation, NodeId, Process, QueueId};

use crate::{BoxFuture, Cluster, NodeStats, Queues};

/// A cluster of one node.
pub struct FakeCluster {
    state: RwLock<State>,
    answers: AtomicBool,
    healthy: AtomicBool,
    lease_left: AtomicU64,
    statuses: Mutex<Vec<QueueStatus>>,
    passwords: Passwords,
    direct: Direct,
    memory: warren_memory::Budget,
    exchange_stats: Arc<ExchangeStats>,
    events: warren_broker::monitoring::events::Events,
    incidents: warren_broker::monitoring::incidents::Incidents,
}

/// The cluster's only process.
pub fn process() -> Process {
    Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) }
}

/// The status of a running queue that is led here.
pub fn status(queue: QueueId) -> QueueStatus {
    QueueStatus { queue, leading: true, state: ("running", String::new()), ..QueueStatus::default() }
}

impl FakeCluster {
    /// A cluster with a registered node `here` and the vhost `/`.
    #[allow(clippy::new_without_default)]
    pub fn new() -> Self {
        let fake = Self {
            state: RwLock::default(),
            answers: AtomicBool::new(true),
            healthy: AtomicBool::new(true),
            lease_left: AtomicU64::new(500_000),
            statuses: Mutex::default(),
            passwords: Passwords::default(),
            direct: Direct::new(NodeId(1)),
            exchange_stats: Arc::default(),
            events: warren_broker::monitoring::events::Events::new().0,
            incidents: Default::default(),
            memory: Default::default(),
        };
        fake.agree(&Command::Register {
            name: "here".to_owned(),
            process: process(),
            nonce: 1,
            addresses: Addresses::default(),
            voter: true,
            damaged: Vec::new(),
        });
        fake.agree(&Command::PutVhost { name: "/".to_owned() });
        fake
    }

    /// Applies a command.
    ///
    /// # Panics
    /// If the catalog refuses it.
    #[allow(clippy::unwrap_used)]
    pub fn agree(&self, command: &Command) -> Outcome {
        self.state.write().apply(command).0.unwrap()
    }

    /// Sets whether proposals are answered.
    pub fn answer(&self, yes: bool) {
        self.answers.store(yes, Ordering::Relaxed);
    }

    /// Starts or ends an outage in which two further nodes are down.
    pub fn set_health(&self, healthy: bool) {
        self.healthy.store(healthy, Ordering::Relaxed);
    }

    /// Sets the remaining time of the lease, in microseconds.
    pub fn set_lease_left(&self, left: u64) {
        self.lease_left.store(left, Ordering::Relaxed);
    }

    /// Sets the status of the replicas on this node.
    pub fn set_statuses(&self, statuses: Vec<QueueStatus>) {
        *self.statuses.lock() = statuses;
    }
}

impl CatalogAccess for FakeCluster {
    fn live(&self) -> Vec<Process> {
        vec![process()]
    }

    fn catalog(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn propose(&self, _: &str, command: Command) -> Proposal {
        let result = if self.answers.load(Ordering::Relaxed) {
            self.state.write().apply(&command).0.map_err(ProposalError::Refused)
        } else {
            Err(ProposalError::Unavailable("no majority".to_owned()))
        };
        Box::pin(std::future::ready(result))
    }
}

impl QueueAccess for FakeCluster {
    fn submit(&self, _: Vec<(QueueId, Local)>) {}

    fn register(&self, _: u64, _: Events) {}

    fn unregister(&self, _: u64) {}
}

impl Broker for FakeCluster {
    fn process(&self) -> Process {
        process()
    }

    fn cluster_number(&self) -> u64 {
        1
    }

    fn usage_elsewhere(&self) -> Usage {
        Usage::default()
    }

    fn routing(&self) -> Arc<dyn Routing> {
        Arc::new(Routes::default())
    }

    fn exchange_stats(&self) -> Arc<ExchangeStats> {
        Arc::clone(&self.exchange_stats)
    }

    fn passwords(&self) -> &Passwords {
        &self.passwords
    }

    fn direct(&self) -> &Direct {
        &self.direct
    }

    fn events(&self) -> &warren_broker::monitoring::events::Events {
        &self.events
    }

    fn incidents(&self) -> &warren_broker::monitoring::incidents::Incidents {
        &self.incidents
    }

    fn blocked(&self) -> watch::Receiver<Option<Arc<str>>> {
        watch::channel(None).1
    }
}

impl Cluster for FakeCluster {
    fn name(&self) -> &str {
        "here"
    }

    fn configured_name(&self) -> &str {
        "fake"
    }

    fn rabbitmq_version(&self) -> &str {
        "3.13.7"
    }

    fn outage(&self) -> Option<String> {
        (!self.healthy.load(Ordering::Relaxed)).then(|| "2 of 3 nodes are down: start b or c".to_owned())
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        vec![("amqp", ([127, 0, 0, 1], 5672).into()), ("http", ([127, 0, 0, 1], 15672).into())]
    }

    fn nodes(&self) -> Vec<NodeRow> {
        let here = NodeRow {
            name: "here".to_owned(),
            id: "1".to_owned(),
            incarnation: "1".to_owned(),
            boot: 1,
            version: Some("0".to_owned()),
            alive: true,
            raft: "leader".to_owned(),
            zone: String::new(),
            amqp: "127.0.0.1:1".to_owned(),
            http: "127.0.0.1:2".to_owned(),
            leads: 0,
            drained: false,
            alarms: vec!["disk".to_owned()],
        };
        // An unhealthy cluster has two more nodes, which are down.
        let others = if self.healthy.load(Ordering::Relaxed) { Vec::new() } else { vec!["b", "c"] };
        let down =
            |name: &str| NodeRow { name: name.to_owned(), alive: false, raft: "follower".to_owned(), ..here.clone() };
        let others: Vec<NodeRow> = others.into_iter().map(down).collect();
        [vec![here], others].concat()
    }

    fn conditions(&self) -> Conditions {
        Conditions { live: [process()].into(), ..Conditions::default() }
    }

    fn weights(&self) -> BoxFuture<'_, Weights> {
        Box::pin(std::future::ready(Weights::default()))
    }

    fn announce_maintenance(&self, _: bool) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn memory(&self) -> &warren_memory::Budget {
        &self.memory
    }

    fn stats(&self) -> NodeStats {
        let mut by_time = CommitStats::default().by_time;
        by_time[3] = 4;
        by_time[14] = 1;
        NodeStats {
            sync: None,
            scheduling_delay: Duration::ZERO,
            paused: Duration::ZERO,
            table_limits: Default::default(),
            round_trips: Vec::new(),
            spilled: 0,
            spooled: 0,
            scrub: Some(Default::default()),
            connections: 3,
            max_connections: 100,
            quotas: Default::default(),
            longest_turn: Default::default(),
            consumers: 1,
            uptime: Duration::from_secs(60),
            lease_left: self.lease_left.load(Ordering::Relaxed),
            lease_extension: Duration::ZERO,
            links_up: 2,
            channels: 4,
            counters: Counters { published: 7, ..Counters::default() },
            protocols: [("amqp091", Counters { published: 7, ..Counters::default() })].into(),
            commits: CommitStats { commits: 5, total: 500_000, by_time, ..CommitStats::default() },
            resources: Resources { memory_used: 1, memory_limit: 2, disk_free: 3, disk_free_limit: 4 },
            policy_file: Some(true),
            certificates: vec![crate::CertificateExpiry {
                protocol: "https",
                file: "server.pem".into(),
                time: std::time::UNIX_EPOCH + Duration::from_secs(2_000_000_000),
            }],
        }
    }
}

impl Queues for FakeCluster {
    fn statuses(&self) -> BoxFuture<'_, Vec<QueueStatus>> {
        Box::pin(std::future::ready(self.statuses.lock().clone()))
    }

    fn status(&self, queue: QueueId) -> BoxFuture<'_, Option<QueueStatus>> {
        let found = self.statuses.lock().iter().find(|status| status.queue == queue).cloned();
        Box::pin(std::future::ready(found))
    }

    fn scheduled(&self, _: QueueId, _: (u64, u64), _: usize) -> BoxFuture<'_, Option<Vec<ScheduledMessage>>> {
        Box::pin(std::future::ready(Some(Vec::new())))
    }

    fn top_groups(&self, _: QueueId, _: usize) -> BoxFuture<'_, Option<warren_shard::step::TopGroups>> {
        Box::pin(std::future::ready(Some(Default::default())))
    }

    fn browse(&self, _: QueueId, _: warren_broker::shard::Browse) -> BoxFuture<'_, Option<warren_broker::shard::Page>> {
        Box::pin(std::future::ready(Some(Default::default())))
    }

    fn find(&self, _: QueueId, _: Vec<u64>) -> BoxFuture<'_, Option<Vec<warren_shard::step::Listed>>> {
        Box::pin(std::future::ready(Some(Vec::new())))
    }

    fn lock_removals(&self, _: QueueId) -> BoxFuture<'_, tokio::sync::OwnedMutexGuard<()>> {
        Box::pin(Arc::new(tokio::sync::Mutex::new(())).lock_owned())
    }

    fn remove(&self, _: QueueId, _: Vec<u64>, _: warren_replication::exit::Exit) -> BoxFuture<'_, Vec<u64>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Every stream is empty, and has one group at its start.
    fn positions(&self, streams: Vec<QueueId>) -> BoxFuture<'_, Vec<StreamPositions>> {
        let position = StoredPosition::default();
        let positions = vec![("readers".into(), position)];
        let of = |stream| StreamPositions { stream, start: 0, end: 0, positions: positions.clone() };
        Box::pin(std::future::ready(streams.into_iter().map(of).collect()))
    }

    fn traces(&self, _: &[u8]) -> Vec<TraceRecord> {
        Vec::new()
    }
}
