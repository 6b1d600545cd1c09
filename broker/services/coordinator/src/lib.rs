//! The coordinator of Kafka's groups and transactions. `docs/applications/kafka-consumers.md` describes it for users.
//!
//! Each virtual host has a hidden *coordinator stream*, whose named positions serve as a table with one record per
//! group and transactional ID. The node that leads the stream and holds a lease is the coordinator. Safety does not
//! depend on that lease: every change is a compare-and-set of a record, and is committed before a client learns of it.
//!
//! - `group`, `transaction/state.rs`: the pure state machines
//! - `ports.rs`: what the coordinator needs from its node; `records.rs`: the table in the coordinator stream
//! - `active.rs`: one task per group with members; `groups.rs`: requests of members; `offsets.rs`: their offsets
//! - `commits.rs`: the deadline of a commit
//! - `index`: the copy of all offsets in the coordinator stream
//! - `transaction/mod.rs`: requests of producers, and the completion of decided transactions
//! - `staging.rs`: which transactions hold offsets of a group
//! - `sweeper.rs`: takeovers, timeouts and retention; `limits.rs`: their values
//! - `eviction`: the removal of unused state at a limit; `usage.rs`: the metrics of those limits

mod active;
mod commits;
mod eviction;
pub mod group;
mod groups;
mod index;
pub mod limits;
mod offsets;
pub mod ports;
mod records;
mod staging;
mod sweeper;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
pub mod transaction;
pub mod usage;

use std::sync::Arc;

use tokio::time::Instant;

pub use commits::CommitQueue;
pub use group::{GroupSummary, MemberSummary};
pub use groups::GroupHandle;
pub use index::{Committed, OffsetIndex};
pub use offsets::Offsets;
pub use records::stored_group;

/// How many streams one request addresses at a time.
const MAX_CONCURRENCY: usize = 256;

/// The coordinator of one node, for all virtual hosts. Clones share their state.
#[derive(Clone)]
pub struct Coordinator {
    cluster: Arc<dyn ports::Cluster>,
    active: Arc<active::Mailboxes>,
    commits: Arc<commits::Commits>,
    staging: Arc<staging::Indexes>,
    index: Arc<OffsetIndex>,
    limits: limits::Limits,
    allowances: Arc<eviction::Allowances>,
    usage: Arc<usage::Usage>,
    started: Instant,
}

impl Coordinator {
    /// Creates the coordinator, which reports to `usage`. The node must also spawn [`Coordinator::run`].
    #[must_use]
    pub fn new(cluster: Arc<dyn ports::Cluster>, limits: limits::Limits, usage: Arc<usage::Usage>) -> Self {
        let index = OffsetIndex::new(Arc::clone(&cluster));
        Self {
            cluster,
            index,
            limits,
            usage,
            allowances: Arc::default(),
            active: Arc::default(),
            commits: Arc::default(),
            staging: Arc::default(),
            started: Instant::now(),
        }
    }

    /// The monotonic time of groups, in milliseconds.
    fn uptime(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Runs futures with bounded concurrency, and returns their results in order.
async fn concurrently<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut futures = futures.into_iter();
    let mut results = Vec::new();
    while futures.len() > 0 {
        results.extend(futures_util::future::join_all(futures.by_ref().take(MAX_CONCURRENCY)).await);
    }
    results
}
