//! Crashes and I/O errors at the system calls that write, sync, rename and delete the files of the store.
//!
//! A child process runs the workload once without faults, which lists the calls of each thread. Each trial then repeats
//! one run from a copy of its directory while `strace` injects a fault at one call, and compares the recovered store
//! with the in-memory store. Thread timing may shift or remove a call, so no check depends on where the fault lands.
//!
//! | Variable | Meaning |
//! | --- | --- |
//! | `WARREN_FAULTS=200` | The size of the sample |
//! | `WARREN_FAULTS=all` | All trials, about 3,000 |
//! | `WARREN_FAULTS='1 rocksdb:high fdatasync 10 Full'` | The trial that a failure names. Commas separate several |
//! | `WARREN_FAULT_SEED=2` | Another workload and another sample |
//!
//! The test does not model:
//!
//! * Power loss at the fault. The page cache survives, so unsynced data and directory entries are neither lost nor
//!   reordered, and the data of a failed sync stays readable. The test only checks that each commit has synced a log or
//!   a segment. One fixed power loss, of the end of RocksDB's log, follows the first run.
//! * Short or torn writes. An injected call has no effect at all.
//! * Errors of `open`, `close`, `link` and reads, or corrupt data. See `damage.rs` and `opening.rs`.
//! * A disk that is really full. `ENOSPC` affects one kind of call on one thread, and `statvfs` still reports free
//!   space. See `space.rs`.
//! * Faults in two threads, or a second fault while the store recovers from the first.
//! * Faults in RocksDB's error recovery thread, or in background threads before the store is open.
//! * Concurrent writers and readers, the group commit, the catalog's Raft log, and storage formats before 4.
//! * Tables large enough for the sweeper to compact or delete them.

mod child;
mod process;
mod trace;
mod trial;
mod workload;

use std::collections::{BTreeMap, HashSet};
use std::mem::discriminant;
use std::process::Command;
use std::{env, thread};

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tempfile::TempDir;

use process::{FINISHED, TASK, duplicate, run_task, spawn};
use trace::{Call, WRITER, read_trace, vouched};
use trial::{FAULTS, Fault, Trial, attempt, check_reports};
use workload::Run;

const DEFAULT_TRIALS: usize = 80;
/// Trials spend most of their time in pauses and syncs.
const PARALLEL_TRIALS: usize = 8;

/// The possible trials.
#[derive(Default)]
struct Trials {
    /// By thread, call, and file name without its digits.
    by_kind: BTreeMap<(&'static str, String, String), Vec<Trial>>,
    /// A crash and an error at each kind of essential call in each kind of action. These precede a random sample, in
    /// which the many kinds of calls of a start would crowd them out.
    essential: Vec<Trial>,
}

#[test]
fn acknowledged_writes_survive_a_fault_at_any_system_call() {
    let seed = env::var("WARREN_FAULT_SEED").map_or(1, |seed| seed.parse().unwrap());
    let runs = workload::runs(seed);
    if let Ok(task) = env::var(TASK) {
        return run_task(&task, &runs);
    }
    if !Command::new("strace").arg("true").output().expect("strace is required").status.success() {
        return crate::mounts::skip("strace is not permitted");
    }
    let (starts, trials) = survey(&runs);
    let possible: usize = trials.by_kind.values().map(Vec::len).sum();
    let selection = env::var("WARREN_FAULTS").unwrap_or_else(|_| DEFAULT_TRIALS.to_string());
    let selected: Vec<Trial> = match (selection.as_str(), selection.parse()) {
        ("all", _) => shuffle(trials, seed).collect(),
        (_, Ok(count)) => {
            let fixed = [manifest_errors(&trials), trials.essential.clone()].concat();
            fixed.into_iter().chain(shuffle(trials, seed)).take(count).collect()
        }
        (list, _) => list.split(',').map(|text| Trial::parse(text).expect("WARREN_FAULTS is invalid")).collect(),
    };
    let waiting = Mutex::new(selected.into_iter());
    let results = Mutex::new(Vec::new());
    let next = || waiting.lock().next();
    thread::scope(|scope| {
        for _ in 0..PARALLEL_TRIALS {
            scope.spawn(|| {
                while let Some(trial) = next() {
                    let result = attempt(&trial, &runs[trial.run], starts[trial.run].path());
                    if let Err(error) = &result {
                        eprintln!("WARREN_FAULT_SEED={seed} WARREN_FAULTS='{trial}' failed: {error}\n");
                    }
                    results.lock().push(result);
                }
            });
        }
    });
    let results = results.into_inner();
    let injected = results.iter().filter(|result| **result == Ok(true)).count();
    let failed = results.iter().filter(|result| result.is_err()).count();
    eprintln!("{} of {possible} trials: {injected} passed with a fault, {failed} failed", results.len());
    assert_eq!(failed, 0);
    assert!(injected > 0, "no fault was injected");
}

/// Runs the workload without faults. Returns the directory that each run starts from, and all possible trials.
fn survey(runs: &[Run]) -> (Vec<TempDir>, Trials) {
    let mut starts = vec![tempfile::tempdir().unwrap()];
    let mut trials = Trials::default();
    let mut seen = HashSet::new();
    for (number, run) in runs.iter().enumerate() {
        let directory = duplicate(starts[number].path());
        assert_eq!(spawn(&format!("survey {number}"), directory.path()), Ok(FINISHED));
        let trace = read_trace(directory.path(), WRITER);
        assert_eq!(vouched(&trace).count(), 1 + run.actions.len(), "{trace}");
        for &thread in run.threads {
            let trace = read_trace(directory.path(), thread);
            let mut counts = BTreeMap::new();
            if thread == WRITER {
                check_reports(&trace, run).unwrap();
            }
            // Only the writer's trace has reports. The first is that of the start.
            let mut actions = run.actions.iter();
            let mut action = None;
            for line in trace.lines() {
                if line.starts_with("ok ") {
                    action = actions.next().map(discriminant);
                }
                let Some(call) = Call::parse(line) else { continue };
                let nth = *counts.entry(call.name).and_modify(|count| *count += 1).or_insert(1);
                let kind = (thread, call.name.to_owned(), call.file.replace(char::is_numeric, ""));
                let trial = |fault| Trial { run: number, thread, call: call.name.to_owned(), nth, fault };
                if action.is_some() && call.is_essential() && seen.insert((action, kind.clone())) {
                    trials.essential.extend([Fault::Kill, Fault::Error].map(trial));
                }
                trials.by_kind.entry(kind).or_default().extend(FAULTS.map(trial));
            }
        }
        (run.afterwards)(&directory.path().join("data"));
        starts.push(directory);
    }
    (starts, trials)
}

/// Takes one trial of each kind in turn, so that a small sample includes the rare calls.
fn shuffle(trials: Trials, seed: u64) -> impl Iterator<Item = Trial> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut ranked = Vec::new();
    for mut kind in trials.by_kind.into_values() {
        kind.shuffle(&mut random);
        ranked.extend(kind.into_iter().enumerate());
    }
    ranked.shuffle(&mut random);
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, trial)| trial)
}

/// Failed syncs of the manifest, which RocksDB mishandles: the first of each background thread in the second run, which
/// precede the sweeper's change of options, and all of those in the rebuild.
fn manifest_errors(trials: &Trials) -> Vec<Trial> {
    let errors = |thread, run| {
        let syncs = trials.by_kind.get(&(thread, "fdatasync".to_owned(), "db/MANIFEST-".to_owned()));
        syncs.into_iter().flatten().filter(move |trial| trial.run == run && trial.fault == Fault::Error).cloned()
    };
    errors("rocksdb:high", 1).take(1).chain(errors("rocksdb:low", 1).take(1)).chain(errors(WRITER, 4)).collect()
}
