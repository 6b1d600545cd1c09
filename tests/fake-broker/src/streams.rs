//! Streams, which a real shard serves. Its disk is in memory and syncs within each call. Its clock advances only with
//! turns, so a fetch never times out.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use warren_queue::{FORMAT_3, Kind, Rules};
use warren_replication::step::Write;
use warren_shard::step::{Effects, Input, QueueInfo, ReadRequest, ToChannel};
use warren_shard::{Settings, Shard};
use warren_types::{Assignment, Clock, Epoch, Moment, QueueId, Version};

use crate::PROCESS;

pub(crate) struct Streams {
    shard: Shard,
    now: Moment,
    logs: BTreeMap<QueueId, Vec<Bytes>>,
}

impl Default for Streams {
    fn default() -> Self {
        let shard = Shard::new(PROCESS, Settings::new(warren_convert::CODEC));
        let mut streams = Self { shard, now: Moment(1), logs: BTreeMap::new() };
        for input in [
            Input::Lease(Moment(u64::MAX)),
            Input::Registered(PROCESS.node, PROCESS.boot),
            Input::Live([PROCESS].into()),
        ] {
            streams.run(input);
        }
        streams
    }
}

impl Streams {
    pub(crate) fn contains(&self, queue: QueueId) -> bool {
        self.logs.contains_key(&queue)
    }

    pub(crate) fn declare(&mut self, queue: QueueId) {
        self.logs.insert(queue, Vec::new());
        let assignment = Arc::new(Assignment {
            epoch: Epoch(1),
            version: Version(1),
            leader: Some(PROCESS),
            replicas: vec![PROCESS.node],
            isr: [PROCESS.member()].into(),
            min_in_sync: 1,
            ..Assignment::default()
        });
        let rules = Arc::new(Rules { kind: Kind::stream(None), cluster_version: FORMAT_3, ..Rules::default() });
        let witnesses = BTreeMap::new();
        let info = QueueInfo {
            queue,
            assignment,
            handover: None,
            avoided: Vec::new(),
            bypass_floor: 0,
            witnesses,
            generation: 0,
            auto_delete: false,
            rules,
        };
        self.run(Input::Queue(info));
    }

    /// Runs turns until nothing more happens, and returns the events for channels.
    pub(crate) fn run(&mut self, input: Input) -> Vec<(u64, u16, ToChannel)> {
        let mut inputs = vec![input];
        let mut replies = Vec::new();
        while !inputs.is_empty() || self.shard.due().is_some() {
            self.now = self.now.plus_micros(100);
            let mut effects = Effects::default();
            self.shard.turn(Clock { now: self.now, wall: self.now.0 / 1_000 }, inputs.split_off(0), &mut effects);
            inputs.extend((!effects.writes.is_empty()).then_some(Input::Persisted(effects.ticket)));
            for (queue, write) in effects.writes {
                if let Some(Write::Append { entries, .. }) = write {
                    self.logs.entry(queue).or_default().extend(entries);
                }
            }
            for ReadRequest { request, queue, first, .. } in effects.reads {
                inputs.push(Input::Read { request, entries: self.logs[&queue][first.0 as usize - 1..].to_vec() });
            }
            replies.append(&mut effects.replies);
        }
        replies
    }
}
