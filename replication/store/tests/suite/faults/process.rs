//! Starts the child processes, each of which is the test binary with a task in its environment.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;
use std::{env, fs, io, thread};

use rustix::process::{Signal, getpid, kill_process};
use tempfile::TempDir;

use super::child;
use super::trace::WRITER;
use super::workload::Run;
use crate::segments::files;

const TEST: &str = "faults::acknowledged_writes_survive_a_fault_at_any_system_call";
/// The task of a child process, which runs in the directory of its trial.
pub(super) const TASK: &str = "WARREN_FAULT_TASK";
/// A child process that takes longer counts as hung. On an idle machine, the slowest takes about six seconds.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The signal of an injected crash.
pub(super) const KILLED: Option<i32> = Some(Signal::KILL.as_raw());
/// The signal with which a child process terminates itself after its run.
pub(super) const FINISHED: Option<i32> = Some(Signal::TERM.as_raw());

/// The entry point of a child process.
pub(super) fn run_task(task: &str, runs: &[Run]) {
    let directory = env::current_dir().unwrap();
    let words = task.split(' ').collect::<Vec<_>>();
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

/// Runs a child process until it and its `strace` have exited. Returns the signal that terminated it, if any.
pub(super) fn spawn(task: &str, directory: &Path) -> Result<Option<i32>, String> {
    let (reader, writer) = io::pipe().unwrap();
    let (sender, output) = channel();
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["--exact", TEST, "--nocapture"])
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

/// A new directory with a copy of the data directory in `start`, if there is one.
pub(super) fn duplicate(start: &Path) -> TempDir {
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
