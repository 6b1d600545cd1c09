//! Crashes and I/O errors at the system calls that write, sync, rename and delete the files of the database.
//!
//! A child process runs the workload once without faults, which lists the calls of each thread. Each trial then repeats
//! one run from a copy of its directory while `strace` injects a fault at one call, and compares the recovered store
//! with the in-memory store. Thread timing may shift or remove a call, so no check depends on where the fault lands.
//!
//! `WARREN_FAULTS` is the number of trials, or `all`. `WARREN_FAULT_SEED` selects the workload and the sample.

mod child;
mod trace;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;
use std::{env, fs, io, thread};

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rustix::process::{Signal, getpid, kill_process};
use tempfile::TempDir;

use crate::segments::files;
use trace::{Call, WRITER};
use workload::{Action, Run};

const TEST: &str = "faults::acknowledged_writes_survive_a_fault_at_any_system_call";
/// The task of a child process, which runs in the directory of its trial.
const TASK: &str = "WARREN_FAULT_TASK";
const DEFAULT_TRIALS: usize = 60;
/// Trials spend much of their time in pauses and syncs.
const PARALLEL_TRIALS: usize = 4;
/// A child process that takes longer counts as hung.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The signal of an injected crash.
const KILLED: Option<i32> = Some(Signal::KILL.as_raw());
/// The signal with which a child process ends itself after its run.
const FINISHED: Option<i32> = Some(Signal::TERM.as_raw());

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// The process is killed before the call.
    Kill,
    /// The call fails with `EIO`.
    Error,
    /// The call and the thread's later calls of that name fail with `ENOSPC`.
    Full,
}

#[derive(Debug)]
struct Trial {
    run: usize,
    thread: &'static str,
    call: String,
    /// Counts the thread's calls of that name, from 1.
    nth: usize,
    fault: Fault,
}

/// Trials by thread, call, and file name without its digits.
type Trials = BTreeMap<(&'static str, String, String), Vec<Trial>>;

#[test]
#[ignore = "fails after some I/O errors in the flushes, compactions and manifest updates of RocksDB"]
fn acknowledged_writes_survive_a_fault_at_any_system_call() {
    let seed = env::var("WARREN_FAULT_SEED").map_or(1, |seed| seed.parse().unwrap());
    let runs = workload::runs(seed);
    if let Ok(task) = env::var(TASK) {
        return carry_out(&task, &runs);
    }
    if !Command::new("strace").arg("true").output().expect("strace is required").status.success() {
        return eprintln!("skipped: strace is not permitted");
    }
    let count = match env::var("WARREN_FAULTS").as_deref() {
        Ok("all") => usize::MAX,
        count => count.map_or(DEFAULT_TRIALS, |count| count.parse().unwrap()),
    };
    let (starts, trials) = survey(&runs);
    let possible: usize = trials.values().map(Vec::len).sum();
    let (waiting, results) = (Mutex::new(shuffle(trials, seed).take(count)), Mutex::new(Vec::new()));
    let next = || waiting.lock().next();
    thread::scope(|scope| {
        for _ in 0..PARALLEL_TRIALS {
            scope.spawn(|| {
                while let Some(trial) = next() {
                    let result = attempt(&trial, &runs[trial.run], starts[trial.run].path());
                    results.lock().push(result.inspect_err(|error| eprintln!("seed {seed}, {trial:?}: {error}\n")));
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

/// The entry point of a child process.
fn carry_out(task: &str, runs: &[Run]) {
    let (directory, words) = (env::current_dir().unwrap(), task.split(' ').collect::<Vec<_>>());
    let number: usize = words[1].parse().unwrap();
    let run = &runs[number];
    let (threads, inject) = match words[..] {
        ["survey", _] => (run.threads, None),
        ["inject", _, _, inject] => (&words[2..3], Some(inject)),
        ["check", _, done, vouched] => {
            let (done, rest) = run.actions.split_at(done.parse().unwrap());
            let acknowledged = runs[..number].iter().flat_map(|run| &run.actions).chain(done);
            return child::check(&directory, acknowledged, rest.first(), vouched.parse().unwrap());
        }
        _ => panic!("unknown task: {task}"),
    };
    thread::scope(|scope| {
        let writer = thread::Builder::new().name(WRITER.to_owned());
        writer.spawn_scoped(scope, || child::work(&directory, run, threads, inject)).unwrap();
    });
    // The static destructors of RocksDB must not run while a store is open.
    kill_process(getpid(), Signal::TERM).unwrap();
    loop {
        thread::park();
    }
}

/// Runs a child process until it and its `strace` have ended. Returns the signal that ended it, if any.
fn spawn(task: &str, directory: &Path) -> Result<Option<i32>, String> {
    let ((reader, writer), (sender, output)) = (io::pipe().unwrap(), channel());
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["--exact", TEST, "--include-ignored", "--nocapture"])
        .env(TASK, task)
        .current_dir(directory)
        .stdout(writer.try_clone().unwrap())
        .stderr(writer)
        .spawn()
        .unwrap();
    thread::spawn(move || sender.send(io::read_to_string(reader).unwrap()));
    let output = output.recv_timeout(TIMEOUT).inspect_err(|_| child.kill().unwrap());
    let status = child.wait().unwrap();
    match output {
        Err(_) => Err(format!("`{task}` hangs")),
        Ok(output) if output.contains("panicked") => Err(format!("`{task}`: {output}")),
        Ok(output) if status.success() && output.contains("1 passed") => Ok(None),
        Ok(_) if [KILLED, FINISHED].contains(&status.signal()) => Ok(status.signal()),
        Ok(output) => Err(format!("`{task}` ended with {status}: {output}")),
    }
}

/// Runs the workload without faults. Returns the directory that each run starts from, and all possible trials.
fn survey(runs: &[Run]) -> (Vec<TempDir>, Trials) {
    let (mut starts, mut trials) = (vec![tempfile::tempdir().unwrap()], Trials::new());
    for (number, run) in runs.iter().enumerate() {
        let directory = duplicate(starts[number].path());
        assert_eq!(spawn(&format!("survey {number}"), directory.path()), Ok(FINISHED));
        let trace = read_trace(directory.path(), WRITER);
        assert_eq!(vouched(&trace).count(), 1 + run.actions.len(), "{trace}");
        for &thread in run.threads {
            let (trace, mut counts) = (read_trace(directory.path(), thread), BTreeMap::new());
            if thread == WRITER {
                check_reports(&trace, run).unwrap();
            }
            for Call { name, file, .. } in trace.lines().filter_map(Call::parse) {
                let nth = *counts.entry(name).and_modify(|count| *count += 1).or_insert(1);
                let kind = (thread, name.to_owned(), file.replace(char::is_numeric, ""));
                let trial = |fault| Trial { run: number, thread, call: name.to_owned(), nth, fault };
                trials.entry(kind).or_default().extend([Fault::Kill, Fault::Error, Fault::Full].map(trial));
            }
        }
        (run.afterwards)(&directory.path().join("data"));
        starts.push(directory);
    }
    (starts, trials)
}

/// Takes one trial of each kind in turn, so that a small sample includes the rare calls.
fn shuffle(trials: Trials, seed: u64) -> impl Iterator<Item = Trial> {
    let (mut random, mut ranked) = (StdRng::seed_from_u64(seed), Vec::new());
    for mut kind in trials.into_values() {
        kind.shuffle(&mut random);
        ranked.extend(kind.into_iter().enumerate());
    }
    ranked.shuffle(&mut random);
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, trial)| trial)
}

/// Returns whether the fault was injected.
fn attempt(trial: &Trial, run: &Run, start: &Path) -> Result<bool, String> {
    let Trial { run: number, thread, call, nth, fault } = trial;
    let inject = match fault {
        Fault::Kill => format!("{call}:signal=KILL:when={nth}"),
        Fault::Error => format!("{call}:error=EIO:when={nth}"),
        Fault::Full => format!("{call}:error=ENOSPC:when={nth}+"),
    };
    let directory = duplicate(start);
    let signal = spawn(&format!("inject {number} {thread} {inject}"), directory.path());
    let [reports, trace] = [WRITER, thread].map(|thread| read_trace(directory.path(), thread));
    let check = || {
        let is_injected = signal? == KILLED || trace.contains("(INJECTED)");
        if !is_injected && vouched(&reports).count() <= run.actions.len() {
            return Err(format!("the run failed without a fault: {:?}", reports.lines().last()));
        }
        if *thread == WRITER {
            check_reports(&trace, run)?;
        }
        check_retries(&trace)?;
        // The first report is that of the start.
        let (done, vouched) = (vouched(&reports).skip(1).count(), vouched(&reports).max().unwrap_or(0));
        match spawn(&format!("check {number} {done} {vouched}"), directory.path())? {
            None => Ok(is_injected),
            Some(signal) => Err(format!("the check ended with signal {signal}")),
        }
    };
    check().map_err(|error| {
        let lines: Vec<_> = trace.lines().collect();
        let fault = lines.iter().position(|line| line.ends_with("(INJECTED)")).unwrap_or(lines.len());
        format!("{error}\n{}", lines[fault.saturating_sub(6)..lines.len().min(fault + 6)].join("\n"))
    })
}

/// Checks in the writer's trace that no success follows an essential error, and that each commit has synced.
fn check_reports(trace: &str, run: &Run) -> Result<(), String> {
    let mut actions = [None].into_iter().chain(run.actions.iter().map(Some));
    let (mut error, mut has_synced) = (None, false);
    for line in trace.lines().take_while(|line| !line.starts_with("failed ")) {
        if let Some(call) = Call::parse(line) {
            error = error.or((call.is_injected && call.is_essential()).then_some(line));
            has_synced |= call.name == "fdatasync" && call.is_on_log() && call.has_succeeded;
        } else if line.starts_with("ok ") {
            match (actions.next().flatten(), error.take(), std::mem::take(&mut has_synced)) {
                // On a full disk, the commit stores the entry itself.
                (Some(Action::Stage(_)), Some(error), _) if error.contains("ENOSPC") => {}
                (_, Some(error), _) => return Err(format!("success was reported after {error}")),
                (Some(Action::Commit(batch)), _, false) if !batch.is_empty() => {
                    return Err("a commit was acknowledged without a sync".to_owned());
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// Checks that a thread does not repeat a failed sync of a log. Linux would report success without writing the pages.
fn check_retries(trace: &str) -> Result<(), String> {
    let mut failed = BTreeSet::new();
    for call in trace.lines().filter_map(Call::parse).filter(|call| call.name == "fdatasync" && call.is_on_log()) {
        if call.is_injected {
            failed.insert(call.file);
        } else if failed.contains(call.file) {
            return Err(format!("a failed sync of {} was repeated", call.file));
        }
    }
    Ok(())
}

/// The sequence number of each success in the writer's trace.
fn vouched(trace: &str) -> impl Iterator<Item = u64> {
    trace.lines().filter_map(|line| line.strip_prefix("ok ")?.parse().ok())
}

fn read_trace(directory: &Path, thread: &str) -> String {
    fs::read_to_string(directory.join(thread)).unwrap_or_default()
}

/// A new directory with a copy of the data directory in `start`, if there is one.
fn duplicate(start: &Path) -> TempDir {
    fn copy(from: &Path, to: &Path) {
        if from.is_dir() {
            fs::create_dir(to).unwrap();
            files(from).iter().for_each(|file| copy(file, &to.join(file.file_name().unwrap())));
        } else if from.exists() {
            fs::copy(from, to).unwrap();
        }
    }
    let directory = tempfile::tempdir().unwrap();
    copy(&start.join("data"), &directory.path().join("data"));
    directory
}
