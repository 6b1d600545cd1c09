//! The complete input of a run. Times are in milliseconds, rates in permille, and nodes count from 0.

use serde::{Deserialize, Serialize};
use warren_types::{Durability, Lag};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct History {
    /// Seeds the delays, the clients, and the events that have a rate.
    pub(super) jitter: u64,
    pub(super) plan: Plan,
    pub(super) nodes: u64,
    pub(super) min_in_sync: u32,
    /// Whether leaders batch proposals into one entry, as real nodes do.
    pub(super) gathers: bool,
    pub(super) publishers: u64,
    /// The rate of lost messages.
    pub(super) loss: u64,
    /// The rate of actions before which their node crashes.
    pub(super) crashes: u64,
    /// The rate of the controller's checks that replace a live leader.
    pub(super) false_elections: u64,
    /// The rate of messages that arrive a second time, and the longest delay of the second copy.
    pub(super) echoes: u64,
    pub(super) echo_delay: u64,
    /// Whether a node that leads again receives its old reports again.
    pub(super) repeats_reports: bool,
    /// Whether a crash may flip a bit on the disk.
    pub(super) flips_bits: bool,
    pub(super) archiving: Option<Archiving>,
    pub(super) merging: Option<Merging>,
    /// When all faults end.
    pub(super) duration: u64,
    pub(super) faults: Vec<(u64, Fault)>,
}

/// Replicas merge entries (§3).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Merging {
    /// Consumers leave each message whose offset is a multiple of this, so that the log is not released.
    pub(super) kept_every: u64,
    /// The rate of the publishers' steps that are skipped, so that few entries have messages.
    pub(super) pauses: u64,
    /// Whether mirrors merge while a replica is out of sync, as they do if their catalog is outdated.
    pub(super) is_eager: bool,
}

/// How the queue is archived (§7).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Archiving {
    pub(super) local_bytes: Option<u64>,
    /// The rate of the consumers' steps that are skipped, so that a backlog grows.
    pub(super) backlog: u64,
    /// Whether each replica drops random marks of its sparse index.
    pub(super) thins_marks: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Plan {
    /// A confirm needs every in-sync member.
    Sync,
    /// As `Sync`, with manual synchronization.
    Manual,
    /// A confirm needs the leader, and no member may trail by more than this.
    Async(Lag),
    /// As `Sync`, but any replica may lead as a last resort.
    LastResort,
    /// A confirm means that all in-sync members have received the message.
    Memory,
    /// As `Sync`, and one disk at a time silently loses the end of its log, or all of it.
    LostTail,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Fault {
    Crash(usize),
    /// A clean shutdown.
    Stop(usize),
    /// Restarts this node, or the next one that is down.
    Restart(usize),
    /// Silently drops the messages from the first node to the second.
    Block(usize, usize),
    /// Blocks both directions, and notifies the first node.
    Disconnect(usize, usize),
    /// Unblocks all links, and notifies the first node that its link to the second is up.
    Reconnect(usize, usize),
    CutFromCatalog(usize),
    ReconnectCatalog,
    StallDisk(usize),
    ResumeDisks,
    /// An operator requests or cancels synchronization.
    Synchronize(bool),
    Durability(Durability),
    /// An outage of the bucket begins or ends.
    BucketDown(bool),
    /// The policy turns archiving on or off. Each node follows at its own pace.
    Archive(bool),
}

impl History {
    /// Whether its faults name only nodes that exist. Shrinking can remove nodes.
    pub(super) fn is_valid(&self) -> bool {
        self.faults.iter().all(|(_, fault)| match *fault {
            Fault::Crash(node)
            | Fault::Stop(node)
            | Fault::Restart(node)
            | Fault::CutFromCatalog(node)
            | Fault::StallDisk(node) => (node as u64) < self.nodes,
            Fault::Block(a, b) | Fault::Disconnect(a, b) | Fault::Reconnect(a, b) => (a.max(b) as u64) < self.nodes,
            _ => true,
        })
    }

    /// Whether the plan allows unclean elections.
    pub(super) fn is_lossy(&self) -> bool {
        matches!(self.plan, Plan::Async(_) | Plan::LastResort | Plan::Memory)
    }

    /// Whether every entry must reach the bucket unchanged.
    pub(super) fn archives_everything(&self) -> bool {
        !self.is_lossy() && !self.faults.iter().any(|(_, fault)| matches!(fault, Fault::Archive(false)))
    }

    pub(super) fn changes_durability(&self) -> bool {
        self.faults.iter().any(|(_, fault)| matches!(fault, Fault::Durability(_)))
    }
}

/// Stored histories omit these values, so changing one changes those histories.
impl Default for History {
    fn default() -> Self {
        Self {
            jitter: 0,
            plan: Plan::Sync,
            nodes: 3,
            min_in_sync: 2,
            gathers: false,
            publishers: 1,
            loss: 0,
            crashes: 0,
            false_elections: 0,
            echoes: 0,
            echo_delay: 600,
            repeats_reports: false,
            flips_bits: false,
            archiving: None,
            merging: None,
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
