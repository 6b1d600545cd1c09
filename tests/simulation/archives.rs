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

/// With some of these timings, one retry of unroutable dead letters waits for the bucket for several seconds.
#[test]
fn one_slow_retry_of_unroutable_messages_does_not_delay_the_next() {
    let history = archived(18_779);
    for jitter in 0..20 {
        let world = play(&history.with_jitter(jitter)).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(world.now <= 35_000_000, "jitter {jitter}: drained after {} microseconds", world.now);
    }
}
