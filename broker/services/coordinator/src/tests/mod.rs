//! Seeded tests of the state machines, and of coordinators on a cluster in memory. `WARREN_SEEDS` sets the number of seeds.

mod classic;
mod cluster;
mod consumer;
mod eviction;
mod failover;
mod offsets;
mod transactions;

use std::time::Duration;

use tokio::time::Instant;
use warren_kafka::ErrorCode;
use warren_types::QueueId;

use crate::group::{Caller, Group};
use crate::offsets::Results;
use crate::{CommitQueue, Committed, GroupHandle};

impl GroupHandle<'_> {
    /// Commits on a new connection, with a deadline that no test reaches.
    async fn commit_offsets(self, caller: Caller, offsets: Vec<(QueueId, Committed)>) -> Result<Results, ErrorCode> {
        CommitQueue::default().commit(self, caller, offsets, Instant::now() + Duration::from_secs(3600)).await
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("WARREN_SEEDS").map_or(40, |seeds| seeds.parse().unwrap())
}

fn caller(member_id: &str, epoch: i32) -> Caller {
    Caller { member_id: member_id.to_owned(), instance_id: None, epoch }
}

fn committed(offset: i64) -> Committed {
    Committed { offset, leader_epoch: -1, metadata: bytes::Bytes::new(), user: 0 }
}

/// The group as a new coordinator loads it.
fn reload(stored: &[u8], now: u64) -> Group {
    let mut group: Group = postcard::from_bytes(stored).unwrap();
    group.resume(now);
    group
}
