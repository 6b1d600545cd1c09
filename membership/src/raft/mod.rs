//! The catalog's consensus: openraft over this node's RocksDB and tonic.
//!
//! * [`log`]: the Raft log and vote on disk;
//! * [`admission`]: the entry from which on the log is about this disk;
//! * [`machine`]: the catalog's state, applied in log order;
//! * [`history`]: the marks by which two logs are compared;
//! * [`snapshots`]: the last snapshot of that state on disk;
//! * [`network`]: Raft's RPCs to other nodes;
//! * [`heartbeats`]: when the leader contacts its followers;
//! * [`watermarks`]: the stored watermarks of the other nodes' disks;
//! * [`settled_time`]: a time that the cluster has reached;
//! * [`watched`]: the changes made by individual commands;
//! * [`runtime`]: the minimum timeout of RPCs, and Raft's tick.
//!
//! Everything here runs on membership's own small runtime, so that a busy broker does not delay heartbeats.
#![allow(clippy::result_large_err)] // openraft's traits prescribe its error types

pub(crate) mod admission;
pub(crate) mod heartbeats;
pub(crate) mod history;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod runtime;
pub(crate) mod settled_time;
pub(crate) mod snapshots;
#[cfg(test)]
mod suite;
pub(crate) mod watched;
pub(crate) mod watermarks;

use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, Config, SnapshotPolicy};
use serde::{Deserialize, Serialize};
use warren_catalog::{Command, Outcome, Refusal};

use crate::config::Timing;

/// The outcome of each command of an entry, in order. Empty for Raft's own entries.
pub(crate) type Outcomes = Vec<Result<Outcome, Refusal>>;

openraft::declare_raft_types!(
    /// One Raft entry holds all commands that were proposed at about the same time, so that they share one
    /// write and one round trip.
    pub(crate) TypeConfig:
        D = Batch,
        R = Outcomes,
        NodeId = u64,
        Node = BasicNode,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = runtime::MinTimeoutRuntime,
);

/// The commands of one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch(pub(crate) Vec<Command>);

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type Entry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, BasicNode>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, BasicNode>;
pub(crate) type StorageError = openraft::StorageError<u64>;

/// Raft's settings. A lagging node receives log entries if they are still retained, and a snapshot otherwise.
///
/// # Errors
/// If the timeouts are inconsistent.
pub(crate) fn config(cluster: &str, timing: &Timing) -> Result<Arc<Config>, openraft::ConfigError> {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: millis(timing.heartbeat),
        // The Raft lease. The minimum only matters to Raft's own election timer, which is off.
        election_timeout_max: millis(timing.raft_lease),
        election_timeout_min: millis(timing.raft_lease.saturating_sub(Duration::from_millis(1))),
        // `elections.rs` decides when this node starts an election.
        enable_elect: false,
        // `heartbeats.rs` sends them.
        enable_heartbeat: false,
        snapshot_max_chunk_size: 1 << 20,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(timing.snapshot_entries),
        max_in_snapshot_log_to_keep: timing.snapshot_entries,
        replication_lag_threshold: timing.snapshot_entries.saturating_mul(2),
        max_payload_entries: 64,
        ..Config::default()
    };
    Ok(Arc::new(config.validate()?))
}
