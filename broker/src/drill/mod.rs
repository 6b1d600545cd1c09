//! Drills: fault injection under load, with every message accounted for. A drill knows its cluster
//! only through [`Cluster`]; `cli/drill` implements it for clusters on this machine.
//!
//! - `plan`: the steps and the load of a drill; `run` carries them out
//! - `load`: the publishers and the consumer; `idle`: further queues
//! - `watch`: counters over time, and when each fault happened; `journal`: keeps them for others to see
//! - `report`: the findings; `loss`: which losses the policy allows
//! - `repeat`: sums up several runs; `page`: shows them in a browser

mod idle;
mod journal;
mod load;
mod loss;
mod page;
mod plan;
mod repeat;
mod report;
mod run;
mod watch;

pub use journal::Journal;
pub use page::page;
pub use plan::{Consume, Plan, Roles, Step, Who};
pub use repeat::{Figure, Repeated};
pub use report::Report;
pub use run::{Drill, roles};
pub use warren_http_client::model::{Mark, Moment, Watch};

use std::time::Duration;

use warren_amqp::uri::Uri;
use warren_http_client::model::QueueRow;

use crate::load::LoadError;

/// One fault or repair, of a node or of the network.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// Ends the process at once, as `kill -9` does.
    Kill(String),
    /// Asks the node to stop, and waits until it has.
    Stop(String),
    /// Starts the node again, without waiting until it serves clients.
    Start(String),
    /// Freezes the process with SIGSTOP.
    Freeze(String),
    /// Continues a frozen process with SIGCONT.
    Thaw(String),
    /// Deletes the data of a node that is down.
    Wipe(String),
    /// Cuts the end off the write-ahead log of a node that is down.
    Tear(String),
    /// Fills the node's disk.
    Fill(String),
    /// Frees the node's disk again.
    Free(String),
    /// Drops all packets from the first node to the second.
    Cut(String, String),
    /// Ends all faults of the network: packets arrive again, without delay.
    Heal,
    /// Delays packets to the node by this time, and drops this percentage of them.
    Slow(String, Duration, u32),
    /// Drops this percentage of the packets to the node.
    Lose(String, u32),
    /// Moves the node's leaders to other nodes. Done when it leads nothing that they could lead.
    Drain(String),
    /// Lets the node lead queues again.
    Undrain(String),
    /// Spreads leaders evenly.
    Rebalance,
    /// Sets the node's wall clock this many seconds ahead of the true time.
    Jump(String, i64),
}

impl Fault {
    /// The fault that undoes this one, if a cluster that outlives the drill needs that.
    #[must_use]
    pub fn repair(&self) -> Option<Self> {
        match self {
            Self::Kill(node) | Self::Stop(node) => Some(Self::Start(node.clone())),
            Self::Freeze(node) => Some(Self::Thaw(node.clone())),
            Self::Drain(node) => Some(Self::Undrain(node.clone())),
            _ => None,
        }
    }
}

/// A cluster to inject faults into.
pub trait Cluster {
    /// The nodes' names, and where clients connect to them.
    fn nodes(&self) -> Vec<(String, Uri)>;

    /// Whether a node is a witness, which never has clients.
    fn only_votes(&self, node: &str) -> bool;

    /// Injects or repairs a fault.
    ///
    /// # Errors
    /// Why it failed, as a sentence.
    fn hurt(&mut self, fault: &Fault) -> Result<(), String>;

    /// A queue of the default virtual host, as this node sees it at the moment.
    ///
    /// # Errors
    /// Why the node did not answer, as a sentence.
    fn queue(&self, node: &str, queue: &str) -> Result<Option<QueueRow>, String>;

    /// Whether this node serves clients of the default virtual host; false if it sends them to a
    /// primary.
    ///
    /// # Errors
    /// Why the node did not answer, or serves no clients at all, as a sentence.
    fn takes_clients(&self, node: &str) -> Result<bool, String>;

    /// The most memory that this node's process has used, in bytes, if it runs.
    fn most_memory(&self, node: &str) -> Option<u64>;

    /// The node that leads the catalog, as this node sees it at the moment.
    ///
    /// # Errors
    /// Why the node did not answer, as a sentence.
    fn raft_leader(&self, node: &str) -> Result<Option<String>, String>;
}

/// Why a drill could not be carried out. What a drill finds wrong with the cluster is in its report
/// instead.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// The load generator failed.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The drill's file is invalid.
    #[error("invalid drill: {0}")]
    Plan(String),
    /// A step needs a node that the queue does not have, such as a second mirror.
    #[error("no node matches the step: {0}")]
    Nobody(String),
    /// A fault could not be injected or repaired, or the cluster did not answer.
    #[error("{0}")]
    Cluster(String),
    /// The user interrupted the drill.
    #[error("interrupted")]
    Interrupted,
    /// Something that the drill needs, such as mirrors in sync, took too long.
    #[error("timed out after {seconds} s waiting for {what}")]
    Late {
        /// What the drill waited for.
        what: &'static str,
        /// How long it waited.
        seconds: u64,
    },
}
