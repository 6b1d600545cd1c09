//! Metrics of the scrubber.

use warren_broker::storage::integrity::ScrubStats;

use super::{ConstCounter, Registry, gauge};

pub(super) fn register(registry: &mut Registry, stats: ScrubStats) {
    registry.register(
        "scrub_bytes",
        "Bytes of log entries that the scrubber has verified",
        ConstCounter::new(stats.bytes),
    );
    let help = "Damaged log entries and checkpoints that the scrubber has found";
    registry.register("scrub_damaged_entries", help, ConstCounter::new(stats.damaged));
    let help = "Unix time at which the scrubber last completed a pass over all replicas on this node; 0 if never";
    gauge(registry, "scrub_last_completed_timestamp_seconds", help, stats.completed / 1_000);
}
