//! The cluster simulation with archived queues and streams, and a faulty bucket (§7).

use std::sync::atomic::{AtomicU64, Ordering};

use warren_history::History;

use crate::generator::archived;
use crate::runner::{Seeds, play};

const SEEDS: u64 = 100;

/// Clients notice offloading only as latency, and the cluster recovers while the bucket is down.
#[test]
fn the_promises_hold_with_a_faulty_bucket() {
    let names = [
        "runs",
        "uploads",
        "queue reads",
        "stream reads",
        "failed reads",
        "index reads",
        "failed index reads",
        "deleted entries",
        "installs",
    ];
    let totals = names.map(|_| AtomicU64::new(0));
    let failures = Seeds::from_environment(SEEDS).run(|seed| {
        let it = play(&archived(seed)).map_err(|violation| format!("seed {seed}, {violation}"))?.counts.archive;
        let counts = [
            1,
            it.uploads,
            it.queue_reads,
            it.stream_reads,
            it.failed_reads,
            it.index_reads,
            it.failed_index_reads,
            it.deleted,
            it.installs,
        ];
        for (total, count) in totals.iter().zip(counts) {
            total.fetch_add(count, Ordering::Relaxed);
        }
        Ok(())
    });
    let totals: Vec<_> = totals.map(AtomicU64::into_inner).into_iter().zip(names).collect();
    println!("{totals:?}");
    assert!(failures.is_empty(), "{} seeds failed: {}", failures.len(), failures.join("\n"));
    assert!(totals[0].0 < SEEDS || totals.iter().all(|(total, _)| *total > 0), "a case never occurs: {totals:?}");
}

/// A retry of unroutable dead letters waits for the bucket, so the next one comes after the usual time to recover.
#[test]
fn unroutable_messages_leave_after_a_slow_retry() {
    let history = archived(18_779);
    let drained_at = |jitter| play(&history.with_jitter(jitter)).unwrap_or_else(|violation| panic!("{violation}")).now;
    assert!((0..100).any(|jitter| drained_at(jitter) > 35_000_000), "the seed no longer delays a retry");
}
