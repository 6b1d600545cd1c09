//! Adds archiving, and faults of the bucket, to a history.

use warren_history::{Rng, Sparse};
use warren_queue::{ArchiveRules, FORMAT_6, Kind};
use warren_types::QueueId;

use super::{Family, generate};
use crate::history::{Fault, History, Role};

pub(crate) fn archived(seed: u64) -> History {
    let mut history = generate(seed, Family::of(seed));
    let rng = &mut Rng::new(!seed.rotate_left(32));
    history.archive_interval = Some(rng.one_of([20, 100]));
    for (queue, Sparse(rules)) in (1..).map(QueueId).zip(&mut history.queues) {
        rules.cluster_version = FORMAT_6;
        // In a node, the catalog decides this.
        let is_kept_local = match rules.kind {
            Kind::Stream(stream) => stream.compaction.is_some(),
            Kind::Delayed => true,
            Kind::Queue => rules.releases_keys(),
        };
        let local_bytes = rng.one_of([None, Some(0), Some(0), Some(2_000)]).filter(|_| !is_kept_local);
        rules.archive = Some(ArchiveRules { local_bytes, is_indexed: rng.percent(90) });
        if rng.percent(30) {
            history.clients.retain(|(_, of, role)| *of != queue || matches!(role, Role::Publisher { .. }));
        }
        if rng.percent(25) {
            let off = rng.below(history.duration);
            let on = off + rng.between(50, 1_500);
            history.faults.extend([(off, Fault::Archive(queue, None)), (on, Fault::Archive(queue, rules.archive))]);
        }
    }
    for _ in 0..rng.below(5) {
        let ms = rng.between(50, 1_000);
        let fault = if rng.percent(40) { Fault::BucketDown { ms } } else { Fault::LoseObject { ms } };
        history.faults.push((rng.below(history.duration), fault));
    }
    history.faults.retain(|(time, _)| *time < history.duration);
    history.faults.sort_by_key(|(time, _)| *time);
    history
}
