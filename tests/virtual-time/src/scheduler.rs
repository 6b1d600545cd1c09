//! The main loop. It gives the next turn to a random thread among those that can run, and advances the time while none can.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::Serialize;
use warren_history::Rng;

use super::clock_file;
use super::machines::Machines;
use super::network::Network;
use super::process::Pid;
use super::seccomp::Reply;
use super::threads::Threads;
use super::waits::Watched;

/// The reading of the monotonic clock at the start.
const START: Duration = Duration::from_secs(1_000);
/// The time that a turn takes, however much it computes.
const TURN: Duration = Duration::from_micros(5);
/// A turn ends after this many readings of a clock, so that a thread which spins lets the time pass.
const MAX_READS: u64 = 1_000;
/// The share of the turns that end at one of their first readings of a clock.
const INTERRUPTED_PERCENT: u64 = 2;
/// A stall lasts a power of two of milliseconds, up to this exponent.
const MAX_STALL_EXPONENT: u64 = 6;

/// The result of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    pub(crate) exit_status: u8,
    seconds: f64,
    turns: u64,
    /// Covers the time, the thread and the system call of every turn.
    digest: String,
}

#[derive(Debug)]
pub(super) struct Simulation {
    /// The true time, which is also the reading of every monotonic clock.
    pub(super) now: Duration,
    pub(super) threads: Threads,
    pub(super) machines: Machines,
    pub(super) network: Network,
    /// The source of the programs' random bytes.
    pub(super) entropy: Rng,
    rng: Rng,
    /// One in this many calls is followed by a stall of its thread, as on a busy machine.
    stall_odds: u64,
    clocks: File,
    turns: u64,
    digest: DefaultHasher,
    is_traced: bool,
}

/// A thread whose wait has ended.
#[derive(Clone, Copy, Debug)]
struct Ready {
    thread: Pid,
    has_file_event: bool,
}

/// Runs a command until its first process ends.
pub(crate) fn run(command: Command, seed: u64, is_traced: bool) -> anyhow::Result<Summary> {
    let mut rng = Rng::new(seed);
    let mut simulation = Simulation {
        now: START,
        clocks: File::create(clock_file::PATH)?,
        threads: Threads::spawn(command)?,
        machines: Machines::new(Rng::new(rng.below(u64::MAX))),
        network: Network::new()?,
        entropy: Rng::new(rng.below(u64::MAX)),
        stall_odds: rng.one_of([1_000, 10_000, u64::MAX]),
        rng,
        turns: 0,
        digest: DefaultHasher::new(),
        is_traced,
    };
    let exit_status = simulation.run()?;
    let Simulation { now, turns, digest, .. } = simulation;
    Ok(Summary {
        exit_status,
        seconds: (now - START).as_secs_f64(),
        turns,
        digest: format!("{:016x}", digest.finish()),
    })
}

impl Simulation {
    fn run(&mut self) -> anyhow::Result<u8> {
        loop {
            self.take_calls()?;
            if let Some(status) = self.threads.exit_status {
                return Ok(status);
            }
            let has_fired = self.network.fire_timers(&mut self.machines, self.now)?;
            if has_fired && self.threads.has_blocked() {
                continue;
            }
            let Some((ready, next_time)) = self.find_ready()? else {
                self.network.on_events(&mut self.machines, self.now)?;
                continue;
            };
            match (self.rng.pick(&ready), next_time) {
                (Some(ready), _) => self.give_turn(ready)?,
                (None, Some(time)) => self.now = time,
                (None, None) => self.threads.await_blocked()?,
            }
        }
    }

    /// Waits for the end of the turn, and begins the calls that threads have made.
    fn take_calls(&mut self) -> anyhow::Result<()> {
        loop {
            for call in self.threads.settle()?.into_values() {
                // An earlier one of these calls may have killed its process.
                if !self.threads.all.contains_key(&call.thread) {
                    continue;
                }
                // A socket that the turn has closed must not be found any more.
                if Network::depends_on_closes(call) {
                    self.network.on_events(&mut self.machines, self.now)?;
                }
                let fail = |error| Reply::Fail(Errno::from_io_error(&error).unwrap_or(Errno::FAULT)).into();
                let mut wait = self.begin(call).unwrap_or_else(fail);
                if self.rng.below(self.stall_odds) == 0 {
                    wait.stalled_until = self.now + Duration::from_millis(1 << self.rng.below(MAX_STALL_EXPONENT + 1));
                }
                self.threads.all.entry(call.thread).and_modify(|thread| thread.held = Some((call, wait)));
            }
            if !self.threads.may_be_running() {
                return Ok(());
            }
        }
    }

    /// The threads that can run now, and the next time at which anything else happens. `None` if the network has events,
    /// which come first.
    fn find_ready(&mut self) -> anyhow::Result<Option<(Vec<Ready>, Option<Duration>)>> {
        let held = || self.threads.all.values().filter_map(|thread| Some((thread.process, thread.held.as_ref()?)));
        let mut files = vec![PollFd::new(self.network.events(), PollFlags::IN)];
        files.extend(held().flat_map(|(_, (_, wait))| wait.files()).map(Watched::entry));
        poll(&mut files, Some(&Timespec::default()))?;
        let mut has_events = files.iter().map(|file| !file.revents().is_empty());
        if has_events.next() == Some(true) {
            return Ok(None);
        }
        let mut ready = Vec::new();
        let mut next_time = self.network.next_timer();
        for (process, (call, wait)) in held() {
            let has_file_event = has_events.by_ref().take(wait.files().len()).filter(|it| *it).count() > 0;
            let Some(ends_at) = has_file_event.then_some(self.now).or(wait.deadline) else { continue };
            let mut runs_at = Some(ends_at.max(wait.stalled_until));
            if runs_at <= Some(self.now) {
                runs_at = self.machines.next_run(&self.threads.processes[&process].machine, self.now);
            }
            if runs_at == Some(self.now) {
                ready.push(Ready { thread: call.thread, has_file_event });
            } else {
                next_time = next_time.into_iter().chain(runs_at).min();
            }
        }
        Ok(Some((ready, next_time)))
    }

    fn give_turn(&mut self, Ready { thread, has_file_event }: Ready) -> anyhow::Result<()> {
        let held = self.threads.all.get_mut(&thread).and_then(|thread| thread.held.take());
        let (call, wait) = held.context("a ready thread is held")?;
        let reply = match call.number {
            _ if !has_file_event => wait.reply,
            libc::SYS_accept | libc::SYS_accept4 => self.begin(call)?.reply,
            _ => Reply::Execute,
        };
        let process = self.threads.process_of(thread);
        if !has_file_event {
            wait.output.iter().try_for_each(|(address, bytes)| process.write(*address, bytes))?;
        }
        self.now += TURN;
        self.turns += 1;
        (self.now, thread, call.number).hash(&mut self.digest);
        if self.is_traced {
            eprintln!("{:.6} {}/{thread} call {}: {reply:?}", self.now.as_secs_f64(), process.id, call.number);
        }
        let mut fields = [0; clock_file::FIELDS];
        fields[clock_file::MONOTONIC] = self.now.as_nanos() as u64;
        fields[clock_file::WALL] = (self.machines.wall_origin(&process.machine) + self.now).as_nanos() as u64;
        fields[clock_file::READS_LEFT] =
            if self.rng.percent(INTERRUPTED_PERCENT) { self.rng.below(8) } else { MAX_READS };
        self.clocks.write_all_at(fields.map(u64::to_ne_bytes).as_flattened(), 0)?;
        // The copies of its descriptors would keep a file open that the thread closes.
        drop(wait);
        self.threads.resume(call, reply)
    }
}
