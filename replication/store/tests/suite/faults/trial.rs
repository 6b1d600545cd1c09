//! One run with one fault, and the checks of its outcome.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use super::process::{KILLED, duplicate, spawn};
use super::trace::{Call, THREADS, WRITER, read_trace, vouched};
use super::workload::{Action, Run};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The process is killed before the call.
    Kill,
    /// The call fails with `EIO`.
    Error,
    /// The call and the thread's later calls of that name fail with `ENOSPC`.
    Full,
}

pub(super) const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Error, Fault::Full];

#[derive(Clone)]
pub(super) struct Trial {
    pub(super) run: usize,
    pub(super) thread: &'static str,
    pub(super) call: String,
    /// Counts the thread's calls of that name, from 1.
    pub(super) nth: usize,
    pub(super) fault: Fault,
}

impl Trial {
    /// Parses the form in which a trial is displayed, such as `1 rocksdb:high fdatasync 10 Full`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let [run, thread, call, nth, fault] = text.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        Some(Self {
            run: run.parse().ok()?,
            thread: THREADS.into_iter().find(|known| *known == thread)?,
            call: call.to_owned(),
            nth: nth.parse().ok()?,
            fault: FAULTS.into_iter().find(|known| format!("{known:?}") == fault)?,
        })
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { run, thread, call, nth, fault } = self;
        write!(formatter, "{run} {thread} {call} {nth} {fault:?}")
    }
}

/// Returns whether the fault was injected.
pub(super) fn attempt(trial: &Trial, run: &Run, start: &Path) -> Result<bool, String> {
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
        let done = vouched(&reports).skip(1).count();
        let vouched = vouched(&reports).max().unwrap_or(0);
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
pub(super) fn check_reports(trace: &str, run: &Run) -> Result<(), String> {
    let mut actions = [None].into_iter().chain(run.actions.iter().map(Some));
    let mut error = None;
    let mut has_synced = false;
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
