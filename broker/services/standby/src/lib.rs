//! Standby replication: one cluster copies the definitions, messages and acknowledgements of another, and
//! takes over on command (docs/operations/standby.md). The standby polls the active site's HTTP API for differences.
//!
//! - `site.rs`: a site's role, as stored in the catalog; `switching.rs`: role changes
//! - `source.rs`: the active site compares its queues with the copies; `follower.rs`: the standby updates them
//! - `versions.rs`: when the standby asks for delivery counts, deduplication keys and similar state
//! - `definitions.rs`: the same for everything but messages
//! - `leftovers.rs`: queues that a site had before it became a standby
//! - `progress.rs`: the standby's lag; `stall.rs`: its alarm
//! - `remote.rs`: requests to the other site; `tasks.rs`: the polling loops
//!
//! The sites compare state instead of shipping a log. As a result, the active site retains nothing for its standby, the
//! next comparison repairs any failure, and a message that is consumed quickly never crosses the network.

mod definitions;
mod error;
mod follower;
mod leftovers;
mod ports;
mod progress;
mod remote;
mod report;
mod site;
mod snapshot;
mod source;
mod stall;
mod switching;
mod tasks;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use warren_backup::QueueStore;
use warren_service::Cluster;

pub use error::{HandOverError, StandbyError};
pub use ports::{Peers, Replicas};
use progress::Progress;
pub use remote::paths;
pub use report::Report;
pub use switching::{StepDown, TakeOver};

/// The pause between two comparisons of queues.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The standby service of one node, in either role. Clones share their state.
#[derive(Clone)]
pub struct Standby {
    cluster: Arc<dyn Cluster>,
    replicas: Arc<dyn Replicas>,
    store: Arc<dyn QueueStore>,
    progress: Arc<Progress>,
}

impl Standby {
    /// Creates the service. It replicates nothing until [`Standby::run`] is called.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, replicas: Arc<dyn Replicas>, store: Arc<dyn QueueStore>) -> Self {
        Self { cluster, replicas, store, progress: Arc::default() }
    }
}
