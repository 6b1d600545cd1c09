//! Simulates a cluster in one thread, determined by a history: the real shards, catalog and
//! controller, under all faults in §8 of docs/internals/REPLICATION.md, while policies change, nodes join
//! and leaders are moved by plan. An oracle that sees all nodes at once checks the promises of §2
//! throughout. `differential` compares a disturbed cluster with an undisturbed one, and `partitions` raises
//! the number of a queue's partitions under faults. `log` checks the producers, transactions, fetches and key
//! compaction of a stream. `partial` checks the progress during a partial failure, and `archives` adds a bucket.
//!
//! `WARREN_SEEDS=n` runs that many seeds, `WARREN_MINUTES=n` runs seeds for that long (both start
//! at `WARREN_FROM=n`), `WARREN_SEED=n` runs only that seed, and `WARREN_TRACE=1` prints every
//! message. For the first seed that fails, a short history is printed. `WARREN_HISTORY=FILE` replays one.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod archives;
mod catalog;
mod clients;
mod cluster;
mod differential;
mod disk;
mod generator;
mod history;
mod log;
mod net;
mod oracle;
mod partial;
mod partitions;
mod proof;
mod regressions;
mod rules;
mod runner;
mod sites;
mod startup;
mod streams;
mod violation;
mod world;

use generator::{Family, generate};

/// All promises hold over many seeds.
#[test]
fn the_promises_hold_whatever_happens() {
    if let Some(history) = warren_history::from_environment() {
        runner::print_events(&history);
        return runner::play(&history).map_or_else(|violation| panic!("{violation}"), drop);
    }
    let failures = runner::run();
    if let Some(first) = failures.first() {
        runner::tell(first);
    }
    assert!(failures.is_empty(), "{} seeds failed: {}", failures.len(), failures.join("\n"));
}

/// The text of a history determines its run, to the last turn.
#[test]
fn a_stored_history_replays() {
    let history = generate(7, Family::Unclean);
    let stored = warren_history::from_text(&warren_history::to_text(&history)).unwrap();
    let [original, replayed] = [history, stored].map(|history| {
        let world = runner::play(&history).unwrap();
        (world.now, world.counts.turns, world.oracle.confirms, world.oracle.deliveries)
    });
    assert_eq!(original, replayed);
}
