//! Randomized simulation of the protocol. Each seed runs its own cluster, which is checked against the guarantees of
//! §2. `WARREN_SEED=n` replays one seed with a trace, and `WARREN_SEEDS=n` runs that many seeds. `WARREN_HISTORY=FILE`
//! replays a stored history with a trace.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod bucket;
pub(crate) mod catalog;
pub(crate) mod disk;
pub(crate) mod generator;
pub(crate) mod history;
pub(crate) mod oracle;
pub(crate) mod publisher;
pub(crate) mod violation;
mod world;

use generator::{Family, generate};
use history::History;
use violation::Violation;
use warren_types::QueueId;
use world::{RunStats, World};

pub(crate) const QUEUE: QueueId = QueueId(7);

/// The default number of seeds for each plan that allows loss. `make soak` runs more.
const LOSSY_SEEDS: u64 = 200;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn guarantees_hold_under_random_faults() {
    let (seeds, sum) = simulate(Family::Sync, 1_000);
    assert_exercised(
        seeds,
        &sum,
        &[
            ("installs", sum.installs),
            ("truncations", sum.truncations),
            ("compacted entries", sum.compacted),
            ("compacted entries sent", sum.fed_compacted),
        ],
    );
    assert!(sum.unclean == 0 && sum.aside <= sum.overruled && sum.overruled <= seeds / 10, "{sum:?}");
    assert!(seeds < 1_000 || (sum.flipped > seeds / 20 && sum.repaired > seeds / 50), "disks hardly rot: {sum:?}");
}

/// §6.3: if a trailing replica takes over, no more than `max-lag` is lost, and what may be missing
/// is reported correctly.
#[test]
fn an_unclean_takeover_loses_no_more_than_max_lag() {
    let (seeds, sum) = simulate(Family::Async, LOSSY_SEEDS);
    assert_exercised(seeds, &sum, &[]);
    let lossy = sum.unclean > seeds / 4 && sum.lost > seeds / 4 && sum.aside > seeds / 4;
    assert!(seeds == 0 || lossy, "hardly anything was lost: {sum:?}");
}

/// §6.3: any replica may lead if no live replica has all committed entries.
#[test]
fn a_last_resort_election_reports_its_loss_and_recovers() {
    let (seeds, sum) = simulate(Family::LastResort, LOSSY_SEEDS);
    assert_exercised(seeds, &sum, &[]);
    let lossy = sum.unclean > seeds / 10 && sum.lost > 0 && sum.aside > 0;
    assert!(seeds == 0 || lossy, "hardly anything was lost: {sum:?}");
}

/// §6.3: an unclean leader commits an entry that an earlier unclean election had dropped, and of which it has only the
/// compacted form.
#[test]
fn an_unclean_leader_commits_a_compacted_entry_again() {
    let history = warren_history::from_text(
        r#"{
          "crashes": 3, "echoes": 20, "jitter": 9667, "loss": 18, "min_in_sync": 1, "nodes": 4, "plan": "LastResort",
          "publishers": 2,
          "faults": [
            [147, {"Block": [3, 0]}], [209, {"StallDisk": 0}], [503, {"StallDisk": 2}], [610, {"Restart": 3}],
            [664, {"StallDisk": 3}], [903, {"Restart": 2}], [1515, "ResumeDisks"], [1702, {"Reconnect": [1, 1]}],
            [2169, {"Crash": 3}], [2654, {"Restart": 2}]
          ]
        }"#,
    );
    let mut world = World::new(&history.unwrap(), false);
    world.run().unwrap_or_else(|violation| panic!("{violation}"));
    let stats = world.stats();
    assert!(stats.unclean >= 2 && stats.fed_compacted > 0, "{stats:?}");
}

/// §5.7: received messages are lost only if every in-sync replica loses them, and then the queue
/// recovers. Messages that were committed on disk are never lost.
#[test]
fn a_memory_plan_loses_nothing_while_one_process_lives() {
    let (seeds, sum) = simulate(Family::Memory, LOSSY_SEEDS);
    assert_exercised(seeds, &sum, &[]);
    assert!(seeds == 0 || (sum.unclean > seeds / 10 && sum.lost > 0), "hardly anything was lost: {sum:?}");
}

/// §5.2: a leader whose disk has lost committed entries is replaced, and no mirror discards them.
#[test]
fn a_shortened_log_never_wins() {
    let (seeds, sum) = simulate(Family::LostTail, LOSSY_SEEDS);
    assert_eq!((sum.unclean, sum.overruled), (0, 0));
    assert!(seeds == 0 || (sum.contests > seeds / 10 && sum.kept > seeds / 50), "hardly any conflicts: {sum:?}");
}

/// §7: offloaded messages stay readable, the archive restores the committed state, and recovery needs no bucket.
#[test]
fn archives_survive_random_faults() {
    let (seeds, sum) = simulate(Family::Archived, 200);
    assert_exercised(seeds, &sum, &[("bucket reads", sum.bucket_reads), ("replays", sum.replays)]);
    let rare = [sum.deposed_requests, sum.deleted, sum.gaps, sum.installs_ahead, sum.restarts_ahead, sum.leaders_ahead];
    assert!(seeds == 0 || rare.iter().all(|count| *count > seeds / 100), "a case hardly occurs: {sum:?}");
}

/// §3, §5.3: merged entries lose no live message, and every replica reaches the same state without their records.
#[test]
fn merged_logs_survive_random_faults() {
    let (seeds, sum) = simulate(Family::Merged, 100);
    assert_exercised(seeds, &sum, &[("merged entries", sum.merged), ("merged entries sent", sum.fed_merged)]);
    let rare = [sum.outdated, sum.installs_ahead, sum.restarts_ahead];
    assert!(seeds == 0 || rare.iter().all(|count| *count > seeds / 20), "a case hardly occurs: {sum:?}");
}

fn simulate(family: Family, seeds: u64) -> (u64, RunStats) {
    let mut sum = RunStats::default();
    let only = warren_history::from_environment().or_else(|| Some(generate(number("WARREN_SEED")?, family)));
    if let Some(history) = only {
        let mut world = World::new(&history, true);
        world.run().unwrap_or_else(|violation| panic!("{violation}"));
        return (0, world.stats());
    }
    let seeds = number("WARREN_SEEDS").unwrap_or(seeds);
    for seed in 0..seeds {
        let history = generate(seed, family);
        let mut world = World::new(&history, false);
        if let Err(violation) = world.run() {
            let fails =
                |smaller: &History| smaller.is_valid() && run(smaller).is_err_and(|other| other.kind == violation.kind);
            let shrunk = warren_history::to_text(&warren_history::shrink(history, |it| Some(it).filter(fails)));
            panic!("{family:?}, seed {seed} (replay with WARREN_SEED={seed}): {violation}\n{shrunk}");
        }
        let stats = world.stats();
        sum.epochs += stats.epochs;
        sum.crashes += stats.crashes;
        sum.installs += stats.installs;
        sum.truncations += stats.truncations;
        sum.committed += stats.committed;
        sum.confirmed += stats.confirmed;
        sum.repeated += stats.repeated;
        sum.isr_changes += stats.isr_changes;
        sum.unclean += stats.unclean;
        sum.lost += stats.lost;
        sum.aside += stats.aside;
        sum.compacted += stats.compacted;
        sum.fed_compacted += stats.fed_compacted;
        sum.merged += stats.merged;
        sum.fed_merged += stats.fed_merged;
        sum.outdated += stats.outdated;
        sum.flipped += stats.flipped;
        sum.repaired += stats.repaired;
        sum.contests += stats.contests;
        sum.kept += stats.kept;
        sum.overruled += stats.overruled;
        sum.checkpoints += stats.checkpoints;
        sum.requests += stats.requests;
        sum.deposed_requests += stats.deposed_requests;
        sum.deleted += stats.deleted;
        sum.bucket_reads += stats.bucket_reads;
        sum.replays += stats.replays;
        sum.gaps += stats.gaps;
        sum.installs_ahead += stats.installs_ahead;
        sum.restarts_ahead += stats.restarts_ahead;
        sum.leaders_ahead += stats.leaders_ahead;
    }
    println!("{family:?}, {seeds} seeds: {sum:?}");
    (seeds, sum)
}

/// Checks that the runs have exercised the protocol, because an uneventful simulation proves nothing.
fn assert_exercised(seeds: u64, sum: &RunStats, also: &[(&str, u64)]) {
    if seeds == 0 {
        return;
    }
    let common = [
        ("epochs", sum.epochs),
        ("crashes", sum.crashes),
        ("confirms", sum.confirmed),
        ("repeats", sum.repeated),
        ("changes of the in-sync set", sum.isr_changes),
    ];
    for (what, count) in common.iter().chain(also) {
        assert!(*count > seeds, "only {count} {what} in {seeds} seeds");
    }
}

pub(crate) fn run(history: &History) -> Result<(), Violation> {
    World::new(history, false).run()
}
