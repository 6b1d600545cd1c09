//! Tests of one shard with a simulated disk. They form one program, because each would take seconds to link.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod attached;
mod codec;
mod leading;
mod memory;
mod rules;
mod streams;

use std::sync::Arc;

use warren_queue::Rules;
use warren_replication::archive::{Change, WriterId};
use warren_shard::step::{Input, QueueInfo};
use warren_types::{Assignment, Boot, Epoch, Incarnation, NodeId, Process, QueueId, Version};

const QUEUE: QueueId = QueueId(1);
const ME: Process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
const PEER: Process = Process { node: NodeId(2), incarnation: Incarnation(2), boot: Boot(1) };

/// The catalog entry of a queue whose only replica has led it in every epoch.
fn queue_info(leader: Process, epoch: u64, version: u64, rules: &Rules) -> QueueInfo {
    let assignment = Arc::new(Assignment {
        epoch: Epoch(epoch),
        version: Version(version),
        leader: Some(leader),
        replicas: vec![leader.node],
        isr: [leader.member()].into(),
        min_in_sync: 1,
        predecessor: (epoch > 1).then_some(leader),
        ..Assignment::default()
    });
    let witnesses = Default::default();
    let rules = Arc::new(rules.clone());
    QueueInfo {
        queue: QUEUE,
        assignment,
        handover: None,
        avoided: Vec::new(),
        bypass_floor: 0,
        witnesses,
        generation: 0,
        auto_delete: false,
        rules,
    }
}

/// Rules under which every archived entry is offloaded.
fn offloading() -> Rules {
    Rules { archive: Some(warren_queue::ArchiveRules { local_bytes: Some(0), is_indexed: true }), ..Rules::default() }
}

/// The archiver's report that it has uploaded all committed entries.
fn uploaded(shard: &warren_shard::Shard) -> Input {
    let progress = shard.archive_progress(QUEUE).unwrap();
    let first = progress.unarchived.start;
    let last = shard.replica(QUEUE).unwrap().queue_state().applied();
    let writer = WriterId { cluster: 1, nonce: progress.epoch.0 };
    let bytes = progress.unarchived_bytes;
    Input::Archive(QUEUE, progress.epoch, Change::Uploaded { writer, first, last, time: 1, bytes })
}

fn settings() -> warren_shard::Settings {
    warren_shard::Settings::new(&codec::TestCodec)
}
