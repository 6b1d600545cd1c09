//! Builds a world from its history: the nodes, their settings, the queues and the first events.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;

use warren_catalog::lease_extension::Regulator;
use warren_history::Rng;
use warren_shard::Settings;
use warren_types::mutation::{self, Mutation};
use warren_types::{Moment, QueueId};

use super::{Counts, Event, LEASE, MS, Node, World};
use crate::catalog::Catalog;
use crate::disk::Disk;
use crate::history::{History, Setting};
use crate::net::Net;
use crate::oracle::Oracle;

fn settings(history: &History) -> Settings {
    let mut settings = Settings {
        confirm_timeout: 8_000 * MS,
        window: warren_queue::Window { messages: 8, bytes: 600 },
        sleep_after: 0,
        ..Settings::new(warren_convert::CODEC)
    };
    settings.replica.catch_up_percent = 200;
    for setting in &history.settings {
        let replica = &mut settings.replica;
        match *setting {
            Setting::WatermarkAhead(offsets) => settings.watermark_ahead = offsets,
            Setting::QueueCache(bytes) => settings.queue_cache = bytes,
            Setting::ShardCache(bytes) => settings.shard_cache = bytes,
            Setting::ShardTails(bytes) => settings.shard_tails = bytes,
            Setting::ShardCopies(bytes) => settings.shard_copies = bytes,
            Setting::ShardIdleSessions(count) => settings.shard_idle_sessions = count,
            Setting::BurstBytes(bytes) => settings.burst_bytes = bytes,
            Setting::ReadBytes(bytes) => settings.read_bytes = bytes,
            Setting::ResendBytes(bytes) => settings.resend_bytes = bytes,
            Setting::TransferMessages(messages) => settings.transfer_messages = messages,
            Setting::TransferBytes(bytes) => settings.transfer_bytes = bytes,
            Setting::DrainTimeout(ms) => settings.drain_timeout = ms * MS,
            Setting::ReviewDelay(ms) => settings.review_delay = ms * MS,
            Setting::MovedRetention(ms) => settings.moved_retention = ms * MS,
            Setting::WindowBytes(bytes) => {
                replica.window_bytes = bytes;
                replica.catch_up_bytes = bytes / 4;
            }
            Setting::TailBytes(bytes) => replica.tail_bytes = bytes,
            Setting::BatchBytes(bytes) => {
                replica.batch_bytes = bytes;
                replica.read_bytes = bytes;
            }
            Setting::EntryBytes(bytes) => replica.entry_bytes = bytes,
            Setting::CheckpointBytes(bytes) => replica.checkpoint_bytes = bytes,
            Setting::CheckpointEntries(entries) => replica.checkpoint_entries = entries,
            Setting::DiskStallTimeout(ms) => replica.disk_stall_timeout = ms * MS,
            Setting::GatherBytes(bytes) => replica.gather_bytes = bytes,
            Setting::CompactionBytes(bytes) => replica.compaction_bytes = bytes,
            Setting::MergeEntries(entries) => replica.merge_entries = entries,
        }
    }
    if mutation::on(Mutation::NoLeaseWait) {
        settings.lease = 0;
    }
    settings
}

impl World {
    /// A world that notes what happens.
    pub(crate) fn telling(history: &History) -> Self {
        Self { telling: true, ..Self::new(history) }
    }

    pub(crate) fn new(history: &History) -> Self {
        let mut rng = Rng::new(history.jitter);
        let count = history.nodes + usize::from(history.joins_at.is_some());
        let nodes = (0..count)
            .map(|index| Node {
                incarnation: 100 + index as u64,
                boot: 0,
                life: 0,
                alive: false,
                joined: index < history.nodes,
                starting: None,
                up: None,
                disk: Disk::default(),
                stored: 0,
                // The clocks' rates differ by at most 1 %, because holders use their whole leases here.
                clock: (rng.between(1, 1_000_000_000), rng.between(996, 1_004)),
                skew: rng.between(0, 200),
                frozen_until: 0,
                freezes_after_turn: None,
                slow_disk_until: 0,
                slow_catalog_until: 0,
                limp: None,
                suspects: BTreeMap::new(),
            })
            .collect();
        let mut world = Self {
            rng,
            now: 0,
            next: 0,
            agenda: BinaryHeap::new(),
            postponed: BTreeSet::new(),
            events: Vec::new(),
            free: Vec::new(),
            nodes,
            net: Net::new(count),
            bucket: Default::default(),
            catalog: Catalog::new(history.snapshot_interval),
            regulator: Regulator::new(LEASE, 100 * MS, Moment(0)),
            delays: (0, 0),
            monitor: Default::default(),
            assessment: Default::default(),
            clients: Vec::new(),
            oracle: Oracle::default(),
            settings: settings(history),
            calm: false,
            is_lossy: history.is_lossy(),
            is_memory: history.is_memory(),
            shortened: None,
            has_drainers: Default::default(),
            unroutable: Default::default(),
            lost: BTreeMap::new(),
            before: None,
            history: history.clone(),
            counts: Counts::default(),
            trace: VecDeque::new(),
            tracing: std::env::var_os("WARREN_TRACE").is_some(),
            telling: false,
        };
        world.begin(count);
        world
    }

    fn begin(&mut self, count: usize) {
        for (queue, rules) in (1..).map(QueueId).zip(&self.history.queues) {
            let rules = Arc::new(rules.0.clone());
            self.oracle.declare(queue, &rules);
            self.catalog.rules.insert(queue, rules);
        }
        self.commit(&self.catalog.applying_mode(self.history.policy.clone()));
        for index in 0..count {
            self.nodes[index].alive = true;
            let late = self.history.joins_at.filter(|_| !self.nodes[index].joined).unwrap_or(0) * MS;
            self.at(late, index, Event::Boot);
            self.run_archiver(index);
        }
        for (a, b) in self.net.pairs() {
            self.at(MS, a, Event::Connect { peer: b });
        }
        self.at(50 * MS, 0, Event::Controller);
        self.observe_health();
        for (time, fault) in self.history.faults.clone() {
            self.at(time * MS, 0, Event::Fault(fault));
        }
    }
}
