//! The complete input of one run. All times are in milliseconds.

use serde::{Deserialize, Serialize};

use crate::kernel::{HostId, Traffic};

/// The settings of a cluster, and its faults.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct History {
    /// Seeds the delays of packets and writes, and all random numbers of the nodes.
    pub(crate) jitter: u64,
    pub(crate) nodes: usize,
    /// The catalog's entries between two snapshots.
    pub(crate) snapshot_entries: u64,
    /// The mean pause of a client between two changes of the catalog.
    pub(crate) client_pause: u64,
    pub(crate) steps: Vec<Step>,
}

impl Default for History {
    fn default() -> Self {
        Self { jitter: 0, nodes: 3, snapshot_entries: 5_000, client_pause: 1_000, steps: Vec::new() }
    }
}

impl warren_history::History for History {
    fn with_jitter(&self, jitter: u64) -> Self {
        Self { jitter, ..self.clone() }
    }
}

/// An action, and the time that follows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) action: Action,
    pub(crate) wait: u64,
}

/// The nodes that an action applies to.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Target {
    Node(HostId),
    /// The node that leads the catalog at that time, if there is one.
    CatalogLeader,
    All,
}

/// The packets of the target that a cut drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Direction {
    Sent,
    Received,
    Both,
}

/// A fault or a repair. One that does not apply, such as the kill of a stopped node, has no effect.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    /// Ends the process. Its machine closes its connections.
    Kill(Target),
    /// Ends the process, and makes its machine silent.
    PowerOff(Target),
    /// Shuts the process down in order.
    Stop(Target),
    Start(Target),
    /// Kills the process, and starts it again immediately.
    Restart(Target),
    /// Keeps the process from running for this time. Its clock and its machine's network continue.
    Freeze(Target, u64),
    /// Keeps the process from running for `pause` after each `run`.
    Starve {
        target: Target,
        pause: u64,
        run: u64,
    },
    /// Makes the machine's clocks run fast or slow by these thousandths.
    Drift(Target, i64),
    /// Makes each write to the disk take this long.
    SlowDisk(Target, u64),
    /// Delays the machine's packets in both directions.
    Delay(Target, u64),
    /// Drops this percentage of the machine's packets in both directions.
    Loss(Target, u64),
    /// Drops these classes of packets between the target and some peers.
    Cut {
        target: Target,
        peers: Vec<HostId>,
        traffic: Vec<Traffic>,
        direction: Direction,
    },
    /// Ends all faults of the network.
    HealNetwork,
    /// Ends all faults, and starts all stopped nodes.
    Repair,
    /// Checks that the nodes which should work under the present faults do so.
    AwaitProgress,
    /// Repairs all faults, and waits until the cluster is quiet (§6.15).
    AwaitQuiet,
    /// Checks for this time that all other nodes have lost these nodes, and no further one.
    ExpectLost(Vec<HostId>, u64),
    /// Checks that the catalog has a leader in exactly this term, so that no further election has taken place.
    ExpectTerm(u64),
}
