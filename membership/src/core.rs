//! The state that the parts of a node's membership share.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use warren_store::Database;
use warren_types::{Moment, NodeId, Process};

use crate::clock;
use crate::cluster_time::Clocks;
use crate::config::MembershipConfig;
use crate::delays::Delays;
use crate::forks::Forks;
use crate::form::Promise;
use crate::gossip::{Gossip, Roster};
use crate::health::Health;
use crate::lease::rounds::Rounds;
use crate::lease::table::LeaseTable;
use crate::liveness::Liveness;
use crate::peers::Peers;
use crate::propose::{Proposal, Write};
use crate::raft::Raft;
use crate::raft::machine::Catalog;
use crate::read_index::Readers;
use crate::waiting::Waiting;

/// One process's membership, shared by its tasks.
pub(crate) struct Core {
    pub(crate) config: MembershipConfig,
    /// This process.
    pub(crate) process: Process,
    /// Distinguishes this process from one that runs with a copy of its data directory.
    pub(crate) nonce: u64,
    /// The address at which other nodes reach this node's gossip and catalog.
    pub(crate) address: SocketAddr,
    pub(crate) database: Arc<Database>,
    pub(crate) catalog: Catalog,
    pub(crate) peers: Arc<Peers>,
    pub(crate) liveness: Liveness,
    /// The leases that this process tracks as the Raft leader.
    pub(crate) leases: Leases,
    pub(crate) rounds: Rounds,
    pub(crate) delays: Arc<Delays>,
    /// When this node requested its latest lease.
    pub(crate) lease_start: watch::Sender<Option<Moment>>,
    /// When this node's lease ends; `Moment(0)` if it has none.
    pub(crate) lease: watch::Sender<Moment>,
    /// Becomes true when the lease is released permanently.
    pub(crate) lease_released: watch::Sender<bool>,
    /// Becomes true when the process is asked to stop.
    pub(crate) stopping: watch::Sender<bool>,
    /// Whether the process runs only in order to leave its cluster.
    pub(crate) is_resigning: AtomicBool,
    pub(crate) proposals: mpsc::Sender<Proposal>,
    pub(crate) writes: mpsc::Sender<Write>,
    pub(crate) readers: Readers,
    /// The nodes to which this node has a working link; `None` until it begins to connect.
    pub(crate) links: Mutex<Option<BTreeSet<NodeId>>>,
    pub(crate) health: Health,
    /// Whether this leader is silent so that its successor can be elected.
    pub(crate) is_giving_way: AtomicBool,
    /// Held for each write to Raft's log. A leader that steps down holds it, so that its successor can catch up.
    pub(crate) append_lock: tokio::sync::Mutex<()>,
    /// Serializes changes of the Raft membership.
    pub(crate) membership_lock: tokio::sync::Mutex<()>,
    /// When this process started.
    pub(crate) since: Instant,
    /// The process that this node has allowed to form the cluster.
    pub(crate) promise: Mutex<Promise>,
    /// The reason why this process has not joined its cluster yet.
    pub(crate) waiting: Waiting,
    /// Set when a voter with a longer catalog log has rejected this node's vote request.
    pub(crate) log_is_behind: AtomicBool,
    pub(crate) forks: Forks,
    pub(crate) clocks: Clocks,
    /// The processes in gossip. Unlike [`Core::gossip`], it is set before the disk has been checked.
    pub(crate) roster: OnceLock<watch::Receiver<Arc<Roster>>>,
    raft: OnceLock<Raft>,
    gossip: OnceLock<Gossip>,
}

/// The arguments of [`Core::new`].
pub(crate) struct Parts {
    pub(crate) config: MembershipConfig,
    pub(crate) process: Process,
    pub(crate) address: SocketAddr,
    pub(crate) database: Arc<Database>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) proposals: mpsc::Sender<Proposal>,
    pub(crate) writes: mpsc::Sender<Write>,
}

impl Core {
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts { config, process, address, database, peers, proposals, writes } = parts;
        let nonce = rand::random();
        let catalog = Catalog::new(process, nonce);
        let delays = Arc::new(Delays::new(config.timing.lease, catalog.lease_extension()));
        Self {
            process,
            nonce,
            address,
            database,
            catalog,
            peers,
            liveness: Liveness::new(process),
            leases: Leases::new(clock::micros(config.timing.lease)),
            delays,
            lease_start: watch::Sender::default(),
            rounds: Rounds::default(),
            lease: watch::channel(Moment(0)).0,
            lease_released: watch::channel(false).0,
            stopping: watch::channel(false).0,
            is_resigning: AtomicBool::new(false),
            proposals,
            writes,
            readers: Readers::default(),
            links: Mutex::default(),
            health: Health::default(),
            is_giving_way: AtomicBool::new(false),
            append_lock: tokio::sync::Mutex::default(),
            membership_lock: tokio::sync::Mutex::default(),
            since: Instant::now(),
            promise: Mutex::default(),
            waiting: Waiting::default(),
            log_is_behind: AtomicBool::new(false),
            forks: Forks::default(),
            clocks: Clocks::default(),
            roster: OnceLock::new(),
            raft: OnceLock::new(),
            gossip: OnceLock::new(),
            config,
        }
    }

    /// Raft, once it has started.
    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.raft.get()
    }

    /// Gossip, once it has started.
    pub(crate) fn gossip(&self) -> Option<&Gossip> {
        self.gossip.get()
    }

    /// Stores the Raft handle. Returns `false` if it was already set.
    pub(crate) fn set_raft(&self, raft: Raft) -> bool {
        self.raft.set(raft).is_ok()
    }

    /// Stores the gossip handle. Returns `false` if it was already set.
    pub(crate) fn set_gossip(&self, gossip: Gossip) -> bool {
        self.gossip.set(gossip).is_ok()
    }

    /// This node.
    pub(crate) fn node(&self) -> NodeId {
        self.process.node
    }

    /// The last known Raft leader, which may have failed since.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.raft()?.server_metrics().borrow().current_leader.map(NodeId)
    }

    /// The term in which this node leads, if it believes that it does.
    pub(crate) fn leading(&self) -> Option<u64> {
        let metrics = self.raft()?.server_metrics();
        let metrics = metrics.borrow();
        metrics.state.is_leader().then_some(metrics.vote.leader_id.term)
    }

    /// The voters of the catalog.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        let voters = |raft: &Raft| raft.server_metrics().borrow().membership_config.voter_ids().map(NodeId).collect();
        self.raft().map(voters).unwrap_or_default()
    }

    /// Whether gossip shows a majority of the voters as running, registered or not.
    pub(crate) fn sees_majority(&self) -> bool {
        self.sees_majority_without(&BTreeSet::new())
    }

    /// Like [`Self::sees_majority`], without nodes that gossip has not lost yet although they have crashed.
    pub(crate) fn sees_majority_without(&self, crashed: &BTreeSet<NodeId>) -> bool {
        let mut present = self.gossip().map(|it| it.others_of(self.peers.cluster(), self.node())).unwrap_or_default();
        present.retain(|node| !crashed.contains(node));
        present.insert(self.node());
        let voters = self.voters();
        voters.intersection(&present).count() * 2 > voters.len()
    }

    /// Whether this process was asked to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }
}

/// The lease table, and a signal that it has changed.
pub(crate) struct Leases {
    table: Mutex<LeaseTable>,
    changed: watch::Sender<()>,
}

impl Leases {
    fn new(lease_micros: u64) -> Self {
        Self { table: Mutex::new(LeaseTable::new(lease_micros)), changed: watch::channel(()).0 }
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&LeaseTable) -> T) -> T {
        read(&self.table.lock())
    }

    /// Changes the table and notifies subscribers.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut LeaseTable) -> T) -> T {
        let result = change(&mut self.table.lock());
        self.changed.send_replace(());
        result
    }

    /// Subscribes to changes of the table.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}
