//! The state that the parts of a node's membership share.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use warren_replication::types::{Moment, NodeId, Process};
use warren_store::Database;

use crate::clock;
use crate::config::MembershipConfig;
use crate::form::Promise;
use crate::gossip::{Gossip, Roster};
use crate::lease::table::LeaseTable;
use crate::liveness::Liveness;
use crate::peers::Peers;
use crate::propose::{Proposal, Write};
use crate::raft::Raft;
use crate::raft::machine::Catalog;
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
    /// What this process knows of leases as the Raft leader.
    pub(crate) leases: Leases,
    /// When this node's lease ends; `Moment(0)` if it has none.
    pub(crate) lease: watch::Sender<Moment>,
    /// Becomes true when the lease is given up permanently.
    pub(crate) leaseless: watch::Sender<bool>,
    /// Becomes true when the process is asked to stop.
    pub(crate) stopping: watch::Sender<bool>,
    pub(crate) proposals: mpsc::Sender<Proposal>,
    pub(crate) writes: mpsc::Sender<Write>,
    /// The nodes that this one has a link to.
    pub(crate) links: Mutex<BTreeSet<NodeId>>,
    /// Held while Raft's membership is changed.
    pub(crate) belonging: tokio::sync::Mutex<()>,
    /// When this process began.
    pub(crate) since: Instant,
    /// Which process this node lets form the cluster.
    pub(crate) promise: Mutex<Promise>,
    /// What this process waits for until it has joined its cluster.
    pub(crate) waiting: Waiting,
    /// Another node has refused this one its vote, because it has more of the catalog's log.
    pub(crate) outrun: Arc<AtomicBool>,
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
        Self {
            process,
            nonce,
            address,
            database,
            catalog: Catalog::new(process, nonce),
            peers,
            liveness: Liveness::new(process),
            leases: Leases::new(clock::micros(config.timing.lease_elsewhere())),
            lease: watch::channel(Moment(0)).0,
            leaseless: watch::channel(false).0,
            stopping: watch::channel(false).0,
            proposals,
            writes,
            links: Mutex::default(),
            belonging: tokio::sync::Mutex::default(),
            since: Instant::now(),
            promise: Mutex::default(),
            waiting: Waiting::default(),
            outrun: Arc::default(),
            roster: OnceLock::new(),
            raft: OnceLock::new(),
            gossip: OnceLock::new(),
            config,
        }
    }

    /// Raft, if it runs yet.
    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.raft.get()
    }

    /// Gossip, if it runs yet.
    pub(crate) fn gossip(&self) -> Option<&Gossip> {
        self.gossip.get()
    }

    /// Sets Raft once it runs. False if it was set before.
    pub(crate) fn set_raft(&self, raft: Raft) -> bool {
        self.raft.set(raft).is_ok()
    }

    /// Sets gossip once it runs. False if it was set before.
    pub(crate) fn set_gossip(&self, gossip: Gossip) -> bool {
        self.gossip.set(gossip).is_ok()
    }

    /// This node.
    pub(crate) fn node(&self) -> NodeId {
        self.process.node
    }

    /// The Raft leader as far as this node knows. It may be gone already.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.raft()?.server_metrics().borrow().current_leader.map(NodeId)
    }

    /// The term in which this node leads, if it believes that it does.
    pub(crate) fn leading(&self) -> Option<u64> {
        let metrics = self.raft()?.server_metrics();
        let metrics = metrics.borrow();
        metrics.state.is_leader().then_some(metrics.vote.leader_id.term)
    }

    /// Whether this process was asked to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }
}

/// The lease table, and a signal that it has changed.
pub(crate) struct Leases {
    table: Mutex<LeaseTable>,
    moved: watch::Sender<()>,
}

impl Leases {
    fn new(span_micros: u64) -> Self {
        Self { table: Mutex::new(LeaseTable::new(span_micros)), moved: watch::channel(()).0 }
    }

    /// Reads the table.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&LeaseTable) -> T) -> T {
        look(&self.table.lock())
    }

    /// Changes the table and wakes those who wait for a change.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut LeaseTable) -> T) -> T {
        let result = change(&mut self.table.lock());
        self.moved.send_replace(());
        result
    }

    /// Is notified whenever the table changes.
    pub(crate) fn moved(&self) -> watch::Receiver<()> {
        self.moved.subscribe()
    }
}
