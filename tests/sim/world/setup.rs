//! Derives a world from its seed: the nodes, their settings, the queues and the first events.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use warren_replication::types::QueueId;
use warren_shard::Settings;

use super::{Event, MS, Mutation, Node, World};
use crate::catalog::Catalog;
use crate::disk::Disk;
use crate::net::Net;
use crate::oracle::Oracle;
use crate::rng::Rng;
use crate::runner::Case;
use crate::streams;

impl World {
    /// A world that notes what happens.
    pub(crate) fn telling(case: &Case) -> Self {
        let mut world = Self::new(case);
        world.telling = true;
        world
    }

    pub(crate) fn new(case: &Case) -> Self {
        let mutation = case.mutation;
        let mut rng = Rng::new(case.seed);
        let founders = if rng.percent(20) { 5 } else { 3 };
        // Another node may join later.
        let count = founders + usize::from(rng.percent(20));
        let nodes = (0..count)
            .map(|index| Node {
                incarnation: 100 + index as u64,
                boot: 0,
                life: 0,
                alive: false,
                joined: index < founders,
                up: None,
                disk: Disk::default(),
                // The clocks' rates differ by at most ρ = 1 %, and their offsets by much.
                clock: (rng.between(1, 1_000_000_000), rng.between(996, 1_004)),
                skew: rng.between(0, 200),
                frozen_until: 0,
                slow_disk_until: 0,
                slow_catalog_until: 0,
                suspects: BTreeMap::new(),
            })
            .collect();
        let mut settings = Settings {
            watermark_ahead: rng.pick(&[4, 16, 64]).unwrap_or(4),
            queue_cache: rng.pick(&[256, 2_048, 65_536]).unwrap_or(256),
            shard_cache: rng.pick(&[512, 4_096, 65_536]).unwrap_or(512),
            read_bytes: rng.pick(&[128, 1_024]).unwrap_or(128),
            resend_bytes: rng.pick(&[64, 4_096]).unwrap_or(64),
            confirm_timeout: 8_000 * MS,
            window: warren_queue::Window { messages: 8, bytes: 600 },
            transfer_messages: rng.pick(&[2, 10, 1_000]).unwrap_or(2),
            transfer_bytes: rng.pick(&[100, 1 << 20]).unwrap_or(100),
            drain_timeout: rng.pick(&[5 * MS, 50 * MS, 5_000 * MS]).unwrap_or(MS),
            // Consumers come and go so quickly that a long delay would rarely find them competing.
            review_delay: if case.seed.is_multiple_of(4) { 1_000 * MS } else { MS },
            moved_retention: if case.seed.is_multiple_of(3) { 0 } else { 1_500 * MS },
            sleep_after: 0,
            ..Settings::new(warren_convert::amqp091::BARE)
        };
        settings.replica.window_bytes = rng.pick(&[512, 8_192, 1 << 20]).unwrap_or(512);
        settings.replica.catch_up_bytes = settings.replica.window_bytes / 4;
        settings.replica.catch_up_percent = 200;
        settings.replica.tail_bytes = rng.pick(&[256, 4_096, 1 << 20]).unwrap_or(256);
        settings.replica.batch_bytes = rng.pick(&[256, 4_096]).unwrap_or(256);
        settings.replica.read_bytes = settings.replica.batch_bytes;
        settings.replica.entry_bytes = rng.pick(&[256, 65_536]).unwrap_or(256);
        settings.replica.checkpoint_bytes = rng.pick(&[2_048, 1 << 20]).unwrap_or(2_048);
        settings.replica.checkpoint_entries = rng.pick(&[8, 64, 4_096]).unwrap_or(8);
        settings.replica.disk_stall_timeout = rng.pick(&[300, 1_000, 5_000]).unwrap_or(300) * MS;
        settings.replica.gather_bytes = if case.is_prompt { 0 } else { 300 };
        settings.replica.compaction_bytes = rng.pick(&[512, 4_096, 32 << 20]).unwrap_or(512);
        match mutation {
            Some(Mutation::NoLeaseWait) => settings.lease = 0,
            Some(Mutation::NoGrace) => settings.reattach_grace = 0,
            _ => {}
        }
        let detect = rng.pick(&[150, 300, 500]).unwrap_or(500) * MS;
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
            catalog: Catalog::new(case.is_lossy(), case.is_memory()),
            clients: Vec::new(),
            oracle: Oracle::default(),
            settings,
            mutation,
            calm: false,
            detect,
            faults_until: 0,
            faults: 0,
            lost: BTreeMap::new(),
            before: None,
            case: case.clone(),
            turns: 0,
            handovers: 0,
            trace: VecDeque::new(),
            tracing: std::env::var_os("WARREN_TRACE").is_some(),
            telling: false,
        };
        world.begin(count);
        world
    }

    fn begin(&mut self, count: usize) {
        for queue in (1..=3).map(QueueId) {
            let rules =
                if self.rng.percent(25) { streams::rules(&mut self.rng) } else { crate::rules::any(&mut self.rng) };
            // Decided by the seed, so that the histories of the other seeds do not depend on this feature.
            let has_groups = self.case.seed.is_multiple_of(3);
            let rules = if has_groups { crate::rules::with_groups(rules, &mut self.rng) } else { rules };
            self.oracle.declare(queue, &rules);
            self.catalog.rules.insert(queue, rules);
        }
        self.faults_until = self.rng.between(2_000, 5_000) * MS;
        for index in 0..count {
            self.nodes[index].alive = true;
            let late = if self.nodes[index].joined { 0 } else { self.rng.between(200, 4_000) * MS };
            self.at(late, index, Event::Boot);
        }
        for (a, b) in self.net.pairs() {
            self.at(MS, a, Event::Connect { peer: b });
        }
        self.at(50 * MS, 0, Event::Controller);
        self.at(300 * MS, 0, Event::Fault);
    }
}
