//! Reads the committed contents and states of queues.

use bytes::BytesMut;
use sha2::{Digest as _, Sha256};
use warren_replication::stream_state::StreamState;
use warren_shard::standby::{Query, Snapshot};

use crate::ports::Replicas;

/// Identifies a [`StreamState`], so that it is sent only when the sites differ.
pub(crate) type Digest = [u8; 16];

pub(crate) fn digest(state: &StreamState) -> Digest {
    let mut encoded = BytesMut::new();
    state.encode(&mut encoded);
    Sha256::digest(&encoded).first_chunk().copied().unwrap_or_default()
}

/// Takes a snapshot of each queue that this node leads.
pub(crate) async fn take(replicas: &dyn Replicas, queries: Vec<Query>) -> Vec<Option<Snapshot>> {
    let asked: Vec<_> = queries.into_iter().map(|query| replicas.snapshot(query)).collect();
    let mut snapshots = Vec::with_capacity(asked.len());
    for snapshot in asked {
        snapshots.push(snapshot.await);
    }
    snapshots
}
