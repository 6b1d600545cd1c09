//! Derives random histories from seeds.

mod archives;
mod faults;
mod policies;

use warren_history::{Rng, Sparse};
use warren_queue::{Kind, Rules};
use warren_types::{NodeId, QueueId};

use crate::history::{Fault, History, Role, Setting};
use crate::sites::SITES;
use crate::{rules, streams};

pub(crate) use archives::archived;

/// The loss that the policies of a history allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    Lossless,
    /// Trailing backups and unclean elections (§6.3).
    Unclean,
    /// Confirms that do not wait for the disk (§5.7).
    Memory,
}

impl Family {
    pub(crate) fn of(seed: u64) -> Self {
        match seed % 20 {
            7 => Self::Memory,
            3 | 11 | 15 | 19 => Self::Unclean,
            _ => Self::Lossless,
        }
    }
}

pub(crate) fn generate(seed: u64, family: Family) -> History {
    // The jitter is the seed, and must not repeat these numbers.
    let rng = &mut Rng::new(!seed);
    let nodes = rng.one_of([3, 3, 3, 3, 3, 3, 3, 4, 5, 5]);
    let joins_at = rng.percent(20).then(|| rng.between(200, 4_000));
    let has_groups = rng.percent(33);
    let queues: Vec<_> = (0..rng.between(1, 3)).map(|_| Sparse(queue(has_groups, rng))).collect();
    let all_nodes = nodes as u64 + u64::from(joins_at.is_some());
    let mut history = History {
        jitter: seed,
        nodes,
        joins_at,
        detection: rng.one_of([150, 300, 500]),
        // Shorter than in reality, so that the model acts within a run.
        health_period: rng.one_of([None, Some(20), Some(20), Some(70)]),
        rebuild_after: rng.one_of([None, None, Some(200), Some(1_000)]),
        snapshot_interval: rng.one_of([3, 10, 30, 1_000]),
        freezes_on_retire: rng.percent(80),
        archive_interval: None,
        settings: settings(rng),
        policy: policies::any(family, nodes as u64, rng),
        clients: (1..=all_nodes).flat_map(|node| clients(NodeId(node), &queues, rng)).collect(),
        queues,
        duration: rng.between(2_000, 5_000),
        faults: Vec::new(),
    };
    history.faults = faults::timeline(&history, family, rng);
    for _ in 0..rng.one_of([0, 0, 1, 3]) {
        let delays = Fault::Delays { extension: rng.one_of([300, 1_000, 2_500]), ms: rng.between(80, 800) };
        history.faults.push((rng.below(history.duration), delays));
    }
    history
}

fn queue(has_groups: bool, rng: &mut Rng) -> Rules {
    let rules = if rng.percent(25) { streams::rules(rng) } else { rules::any(rng) };
    if has_groups { rules::with_groups(rules, rng) } else { rules }
}

/// Limits so small that a short run reaches them.
fn settings(rng: &mut Rng) -> Vec<Setting> {
    vec![
        Setting::WatermarkAhead(rng.one_of([4, 16, 64])),
        Setting::QueueCache(rng.one_of([256, 2_048, 65_536])),
        Setting::ShardCache(rng.one_of([512, 4_096, 65_536])),
        Setting::ReadBytes(rng.one_of([128, 1_024])),
        Setting::ResendBytes(rng.one_of([64, 4_096])),
        Setting::TransferMessages(rng.one_of([2, 10, 1_000])),
        Setting::TransferBytes(rng.one_of([100, 1 << 20])),
        Setting::DrainTimeout(rng.one_of([5, 50, 5_000])),
        // Consumers come and go so quickly that a long delay would rarely find them competing.
        Setting::ReviewDelay(rng.one_of([1, 1, 1, 1_000])),
        Setting::MovedRetention(rng.one_of([0, 1_500, 1_500])),
        Setting::WindowBytes(rng.one_of([512, 8_192, 1 << 20])),
        Setting::TailBytes(rng.one_of([256, 4_096, 1 << 20])),
        Setting::BatchBytes(rng.one_of([256, 4_096])),
        Setting::EntryBytes(rng.one_of([256, 65_536])),
        Setting::CheckpointBytes(rng.one_of([2_048, 1 << 20])),
        Setting::CheckpointEntries(rng.one_of([8, 64, 4_096])),
        Setting::DiskStallTimeout(rng.one_of([300, 1_000, 5_000])),
        Setting::GatherBytes(rng.one_of([0, 300, 300, 300])),
        Setting::CompactionBytes(rng.one_of([512, 4_096, 32 << 20])),
        Setting::MergeEntries(rng.one_of([2, 2, 8])),
        Setting::ShardTails(rng.one_of([512, 4_096, 1 << 20])),
        Setting::ShardCopies(rng.one_of([1_024, 32_768, 1 << 20, 1 << 20])),
        Setting::BurstBytes(rng.one_of([64, 1 << 20])),
        Setting::ShardIdleSessions(rng.one_of([0, 8, 1 << 20])),
    ]
}

/// The clients of one node: publishers and consumers in turn, and sometimes the link of another site.
fn clients(node: NodeId, queues: &[Sparse<Rules>], rng: &mut Rng) -> Vec<(NodeId, QueueId, Role)> {
    let any_queue = |rng: &mut Rng| {
        let index = rng.below(queues.len() as u64);
        (QueueId(index + 1), queues[index as usize].0.kind)
    };
    let mut clients = Vec::new();
    for nth in 0..rng.between(1, 4) {
        let (queue, kind) = any_queue(rng);
        let role = match kind {
            _ if nth % 2 == 0 => {
                let also = if rng.percent(30) { any_queue(rng).0 } else { queue };
                Role::Publisher { window: rng.between(1, 30) as usize, also }
            }
            Kind::Delayed => continue,
            Kind::Stream(_) => Role::Reader { prefetch: rng.one_of([1, 2, 5, 20]), from: streams::anywhere(rng) },
            Kind::Queue => {
                let no_ack = rng.percent(15);
                let cancel_on_failover = !no_ack && rng.percent(20);
                Role::Consumer { prefetch: rng.one_of([0, 1, 2, 5, 20]), no_ack, cancel_on_failover }
            }
        };
        clients.push((node, queue, role));
    }
    if let (queue, Kind::Queue) = any_queue(rng)
        && rng.percent(30)
    {
        let site = rng.below(SITES.len() as u64) as usize;
        clients.push((node, queue, Role::Link { site, prefetch: rng.one_of([1, 3, 10]) }));
    }
    clients
}
