//! Recovery of a cluster that has lost its majority permanently: turns the data directory of one stopped
//! node into a cluster of its own.

#![allow(clippy::result_large_err)] // openraft's errors

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::{BasicNode, EntryPayload, Membership};
use warren_catalog::recovery::Kept;
use warren_catalog::{Change, State};
use warren_store::{ClusterId, Database, LogStore};
use warren_types::{Member, QueueId};

use crate::MembershipError;
use crate::join::random_cluster_id;
use crate::raft::history::History;
use crate::raft::log::{self, Log};
use crate::raft::snapshots::{self, Snapshots, pack, unpack};
use crate::raft::{LogId, SnapshotMeta, StorageError, StoredMembership};

/// The planned recovery of a stopped node as a single-node cluster.
pub struct Recovery {
    database: Arc<Database>,
    state: State,
    cluster: ClusterId,
    last: Option<LogId>,
    /// The queues in the recovered catalog.
    pub queues: Vec<Kept>,
    /// The nodes that the recovery abandons, together with their disks.
    pub others: Vec<String>,
}

/// Plans the recovery of a stopped node without changing anything.
///
/// # Errors
/// If the directory belongs to no cluster, or cannot be read.
pub fn recovery(database: Arc<Database>) -> Result<Recovery, MembershipError> {
    if database.cluster()?.is_none() {
        return Err(MembershipError::Catalog(
            "this data directory belongs to no cluster: start the node to join or form one".to_owned(),
        ));
    }
    let (mut state, last) = read(&database).map_err(|error| MembershipError::Catalog(error.to_string()))?;
    let disk = Member { node: database.node(), incarnation: database.incarnation() };
    let stored: BTreeMap<QueueId, _> =
        database.recover()?.into_iter().map(|stored| (stored.queue, stored.epoch)).collect();
    let others = state.nodes().filter(|node| node.id() != disk.node).map(|node| node.name.clone()).collect();
    let cluster = random_cluster_id();
    let queues = state.recover_from_disk(disk, cluster.to_string(), |id| stored.get(&id).copied());
    Ok(Recovery { database, state, cluster, last, queues, others })
}

impl Recovery {
    /// Performs the recovery. Afterwards, the other nodes' disks belong to a different cluster. `address` is this
    /// node's membership address.
    ///
    /// # Errors
    /// If the directory has no catalog log, or cannot be written.
    pub fn carry_out(self, address: &str) -> Result<(), MembershipError> {
        let Self { database, state, cluster, last, .. } = self;
        let failed = |error: StorageError| MembershipError::Catalog(error.to_string());
        let last = last.ok_or_else(|| MembershipError::Catalog("the data directory contains no catalog".to_owned()))?;
        let own = database.node().0;
        let nodes = BTreeMap::from([(own, BasicNode::new(address))]);
        let membership = Membership::new(vec![BTreeSet::from([own])], nodes);
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), membership),
            snapshot_id: last.to_string(),
        };
        let data = pack(&state, &History::after(Some(last))).map_err(failed)?;
        let mut rows = Vec::from(snapshots::rows(&meta, data).map_err(failed)?);
        // The snapshot replaces the whole log.
        rows.push(log::purged(&last).map_err(failed)?);
        Ok(database.begin_alone(cluster, &rows)?)
    }
}

/// The catalog on a stopped node's disk, including changes that may not be committed.
///
/// # Errors
/// If the directory cannot be read.
pub fn stored_catalog(database: &Arc<Database>) -> Result<State, MembershipError> {
    read(database).map(|(state, _)| state).map_err(|error| MembershipError::Catalog(error.to_string()))
}

/// Replays the whole catalog log on this disk, including uncommitted entries: no other node remains that could have
/// newer state.
fn read(database: &Arc<Database>) -> Result<(State, Option<LogId>), StorageError> {
    let snapshot = Snapshots::open(database.clone())?.last()?;
    let (mut state, meta) = match snapshot {
        Some((meta, data)) => (unpack(&meta, &data)?.0, meta),
        None => Default::default(),
    };
    let mut last = meta.last_log_id;
    let next = last.map_or(0, |id| id.index + 1);
    for entry in Log::new(database.clone()).entries(next, u64::MAX, usize::MAX)? {
        last = Some(entry.log_id);
        if let EntryPayload::Normal(batch) = entry.payload {
            for command in &batch.0 {
                let _: (_, Vec<Change>) = state.apply(command);
            }
        }
    }
    Ok((state, last))
}
