//! The complete input of a run of the cluster simulation. Times are in milliseconds. Nodes and queues count from 1.

use serde::{Deserialize, Serialize};
use warren_history::Sparse;
use warren_policy::{MinInSync, Mirror, Mode, Replicas};
use warren_queue::{ArchiveRules, Rules};
use warren_queue_messages::ReadFrom;
use warren_types::{Durability, NodeId, QueueId};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct History {
    /// Seeds the clocks, the delays, and the steps of the clients.
    pub(crate) jitter: u64,
    /// The number of nodes that form the cluster.
    pub(crate) nodes: usize,
    /// When one more node joins.
    pub(crate) joins_at: Option<u64>,
    /// How long a node must be unreachable to count as dead.
    pub(crate) detection: u64,
    /// The interval of the health model's observations, if it runs.
    pub(crate) health_period: Option<u64>,
    /// How long a node must be dead before its replicas are rebuilt elsewhere.
    pub(crate) rebuild_after: Option<u64>,
    /// The number of commands between two snapshots of the catalog.
    pub(crate) snapshot_interval: usize,
    /// Whether leaders tend to freeze when one of their replicas is retired.
    pub(crate) freezes_on_retire: bool,
    /// The interval of the archivers, if there is a bucket.
    pub(crate) archive_interval: Option<u64>,
    /// The settings of the shards.
    pub(crate) settings: Vec<Setting>,
    /// The first policy for all queues.
    pub(crate) policy: Mode,
    pub(crate) queues: Vec<Sparse<Rules>>,
    /// The clients, which connect again after each restart of their node.
    pub(crate) clients: Vec<(NodeId, QueueId, Role)>,
    /// When all faults end.
    pub(crate) duration: u64,
    pub(crate) faults: Vec<(u64, Fault)>,
}

/// A value for the field of `warren_shard::Settings` with this name.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Setting {
    WatermarkAhead(u64),
    QueueCache(usize),
    ShardCache(usize),
    ShardTails(usize),
    ShardCopies(usize),
    ShardIdleSessions(usize),
    BurstBytes(usize),
    ReadBytes(usize),
    ResendBytes(usize),
    TransferMessages(usize),
    TransferBytes(usize),
    DrainTimeout(u64),
    ReviewDelay(u64),
    MovedRetention(u64),
    WindowBytes(usize),
    TailBytes(usize),
    BatchBytes(usize),
    EntryBytes(usize),
    CheckpointBytes(u64),
    CheckpointEntries(u64),
    DiskStallTimeout(u64),
    GatherBytes(usize),
    CompactionBytes(u64),
    MergeEntries(u64),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    /// Has up to `window` unconfirmed messages, and sends some to a second queue.
    Publisher {
        window: usize,
        also: QueueId,
    },
    Consumer {
        prefetch: u32,
        no_ack: bool,
        cancel_on_failover: bool,
    },
    /// Reads a stream.
    Reader {
        prefetch: u32,
        from: ReadFrom,
    },
    /// The link of another site, by its index in [`crate::sites::SITES`].
    Link {
        site: usize,
        prefetch: u32,
    },
}

/// A fault, or an action of an operator. One that is impossible at its time is skipped, and so is damage that would
/// destroy the last intact replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Fault {
    Crash {
        node: NodeId,
        ms: u64,
    },
    Freeze {
        node: NodeId,
        ms: u64,
    },
    /// Freezes the node between its next turn that serves a client and the effects of that turn (§6.7).
    FreezeAfterTurn {
        node: NodeId,
        ms: u64,
    },
    Isolate {
        node: NodeId,
        ms: u64,
        outward: bool,
        inward: bool,
    },
    /// Blocks one link, while other nodes reach both ends.
    Block {
        from: NodeId,
        to: NodeId,
        ms: u64,
        both_ways: bool,
    },
    BreakLink(NodeId, NodeId),
    /// All nodes take this one for dead.
    Suspect {
        node: NodeId,
        ms: u64,
    },
    SlowCatalog {
        node: NodeId,
        ms: u64,
    },
    /// The controller observes delays that call for this extension of the leases.
    Delays {
        extension: u64,
        ms: u64,
    },
    SlowDisk {
        node: NodeId,
        ms: u64,
    },
    Limp {
        node: NodeId,
        limp: Limp,
        ms: u64,
    },
    DiskLow(NodeId, bool),
    /// The node restarts with an empty disk.
    ReplaceDisk {
        node: NodeId,
        ms: u64,
    },
    /// The node crashes, and all its logs lose their last entries. It notices, and rejoins as a new disk (§5.5).
    RollBack {
        node: NodeId,
        entries: u64,
        ms: u64,
    },
    /// The node crashes, and one log loses its last entries without a trace (§5.2).
    LoseTail {
        node: NodeId,
        queue: QueueId,
        entries: u64,
        ms: u64,
    },
    /// Flips a bit of a stored entry. A restart, a read or the scrubber finds it (§5.4).
    Corrupt {
        node: NodeId,
        queue: QueueId,
    },
    Policy(Mode),
    /// A rebalance moves the replica on `from` to the next node that has none.
    Move {
        queue: QueueId,
        from: NodeId,
        leads: bool,
    },
    DeleteQueue(QueueId),
    HandOver {
        queue: QueueId,
        to: NodeId,
    },
    /// A handover that does not ask the leader.
    Depose(QueueId),
    MovePrimary(NodeId),
    AnnounceStop(NodeId),
    Depart(NodeId),
    Drain(NodeId, bool),
    /// Requests or cancels the manual synchronization of all queues that lack a replica.
    Synchronize(bool),
    /// Another site becomes unreachable, is given up, and returns with empty disks.
    LoseSite(usize),
    /// A policy changes whether the queue is archived.
    Archive(QueueId, Option<ArchiveRules>),
    BucketDown {
        ms: u64,
    },
    /// The next object that is read is missing or damaged, until an operator restores it.
    LoseObject {
        ms: u64,
    },
}

/// A partial failure of a node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Limp {
    /// Each sync takes this much longer.
    Disk(u64),
    /// Each message to it takes this much longer.
    Network(u64),
    /// It has no links, but gossips and gets leases.
    Replication,
}

impl History {
    fn policies(&self) -> impl Iterator<Item = &Mode> {
        let later = self.faults.iter().filter_map(|(_, fault)| match fault {
            Fault::Policy(mode) => Some(mode),
            _ => None,
        });
        later.chain([&self.policy])
    }

    /// Whether a policy confirms messages before they are on disk (§5.7).
    pub(crate) fn is_memory(&self) -> bool {
        self.policies().any(|mode| match mode {
            Mode::Mirror(mode) => mode.durability == Durability::Memory,
            Mode::PrimaryBackup(mode) => mode.durability == Durability::Memory,
        })
    }

    /// Whether a policy may lose messages (§6.3).
    pub(crate) fn is_lossy(&self) -> bool {
        let is_unclean = |mode: &Mode| match mode {
            Mode::Mirror(mode) => mode.unclean_after.or(mode.unclean_after_stop).is_some(),
            Mode::PrimaryBackup(mode) => {
                mode.unclean_after.or(mode.unclean_after_stop).is_some() || mode.max_lag.is_some()
            }
        };
        self.is_memory() || self.policies().any(is_unclean)
    }
}

/// Stored histories omit these values, so changing one changes those histories.
impl Default for History {
    fn default() -> Self {
        let mirror = Mirror { replicas: Replicas::Count(3), min_in_sync: MinInSync::Count(2), ..Mirror::default() };
        Self {
            jitter: 0,
            nodes: 3,
            joins_at: None,
            detection: 300,
            health_period: None,
            rebuild_after: None,
            snapshot_interval: 1_000,
            freezes_on_retire: false,
            archive_interval: None,
            settings: Vec::new(),
            policy: Mode::Mirror(mirror),
            queues: Vec::new(),
            clients: Vec::new(),
            duration: 5_000,
            faults: Vec::new(),
        }
    }
}

impl warren_history::History for History {
    fn with_jitter(&self, jitter: u64) -> Self {
        Self { jitter, ..self.clone() }
    }
}
