//! The simulated threads, and how the simulator knows that none of them is running.
//!
//! A turn usually ends with a held call. A thread may also end, or block in a call that is not held, such as the read of a
//! pipe. The simulator then looks at its state in the real kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{WaitOptions, wait, waitpid};

use super::calls::HELD;
use super::process::{self, Activity, Pid, Process};
use super::seccomp::{Call, Listener, Reply};
use super::waits::Wait;

/// The real times after which the simulator looks at a thread that has made no call: usually, and if it expects none.
const LONG_LOOK: Duration = Duration::from_millis(4);
const SHORT_LOOK: Duration = Duration::from_micros(100);
/// A turn that lasts this long in real time is a busy loop.
const MAX_TURN: Duration = Duration::from_secs(120);
/// A thread that blocks in the real kernel for this long, while no other can run, is in a deadlock.
const MAX_BLOCKING: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Thread {
    pub(super) process: Pid,
    /// `None` while it runs, or blocks in the real kernel.
    pub(super) held: Option<(Call, Wait)>,
}

#[derive(Debug)]
pub(super) struct Threads {
    pub(super) listener: Listener,
    pub(super) all: BTreeMap<Pid, Thread>,
    pub(super) processes: BTreeMap<Pid, Process>,
    /// The threads that may be running.
    running: BTreeSet<Pid>,
    /// The threads that have called `exit`.
    exiting: BTreeSet<Pid>,
    /// The number of threads that were created, and have made no call yet.
    unseen: usize,
    look_after: Duration,
    first_process: Pid,
    /// The status of the first process, once it has ended.
    pub(super) exit_status: Option<u8>,
}

impl Threads {
    pub(super) fn spawn(command: Command) -> anyhow::Result<Self> {
        let (listener, first_process) = Listener::spawn(command, HELD)?;
        Ok(Self {
            listener,
            all: BTreeMap::new(),
            processes: BTreeMap::new(),
            running: BTreeSet::new(),
            exiting: BTreeSet::new(),
            unseen: 1,
            look_after: LONG_LOOK,
            first_process,
            exit_status: None,
        })
    }

    pub(super) fn process_of(&self, thread: Pid) -> &Process {
        &self.processes[&self.all[&thread].process]
    }

    /// Begins a thread's turn.
    pub(super) fn resume(&mut self, call: Call, reply: Reply) -> anyhow::Result<()> {
        self.unseen += usize::from(matches!(call.number, libc::SYS_clone | libc::SYS_fork | libc::SYS_vfork));
        self.all.entry(call.thread).and_modify(|thread| thread.held = None);
        self.running.insert(call.thread);
        Ok(self.listener.reply(call, reply)?)
    }

    /// Notes that a signal may have woken any thread.
    pub(super) fn suspect_all(&mut self) {
        self.running.extend(self.all.keys());
        self.look_after = SHORT_LOOK;
    }

    /// Whether any thread may be running.
    pub(super) fn may_be_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Whether a thread blocks in the real kernel, where any effect of the simulator may wake it.
    pub(super) fn has_blocked(&self) -> bool {
        self.all.values().any(|thread| thread.held.is_none())
    }

    /// Waits in real time for a thread that blocks in the real kernel, because no other can ever run again.
    pub(super) fn await_blocked(&mut self) -> anyhow::Result<()> {
        let has_call = self.has_blocked() && self.listener.has_call(MAX_BLOCKING)?;
        ensure!(has_call, "all threads wait forever: {:#?}", self.all);
        Ok(())
    }

    /// Waits until no thread runs, and returns the new calls by the IDs of their threads.
    pub(super) fn settle(&mut self) -> anyhow::Result<BTreeMap<Pid, Call>> {
        let began = Instant::now();
        let mut calls = BTreeMap::new();
        while !self.running.is_empty() || self.unseen > 0 || self.have_blocked_woken(&calls)? {
            if !self.listener.has_call(self.look_after)? {
                ensure!(began.elapsed() < MAX_TURN, "the threads {:?} are in a busy loop", self.running);
                self.look()?;
            } else if let Some(call) = self.listener.receive()? {
                calls.extend(self.on_call(call)?.map(|call| (call.thread, call)));
            }
        }
        self.look_after = LONG_LOOK;
        calls.retain(|thread, _| self.all.contains_key(thread));
        Ok(calls)
    }

    fn have_blocked_woken(&mut self, calls: &BTreeMap<Pid, Call>) -> anyhow::Result<bool> {
        let blocked = self.all.iter().filter(|(id, thread)| thread.held.is_none() && !calls.contains_key(id));
        let blocked: Vec<Pid> = blocked.map(|(id, _)| *id).collect();
        if blocked.is_empty() {
            return Ok(false);
        }
        self.running.extend(blocked.into_iter().filter(|id| process::activity(*id) != Activity::Asleep));
        // A thread that has just made a call is asleep too.
        Ok(!self.running.is_empty() || self.listener.has_call(Duration::ZERO)?)
    }

    /// Returns the call, unless it ends its thread.
    fn on_call(&mut self, call: Call) -> anyhow::Result<Option<Call>> {
        let id = call.thread;
        let process = match self.all.get(&id) {
            Some(thread) => thread.process,
            None => {
                self.unseen = self.unseen.saturating_sub(1);
                process::process_of(id)?
            }
        };
        // This is the first held call of every thread, and of every program.
        let is_new_program = call.number == libc::SYS_set_robust_list && id == process;
        if is_new_program || !self.processes.contains_key(&process) {
            self.processes.insert(process, Process::open(process).context("cannot access a simulated process")?);
        }
        self.all.insert(id, Thread { process, held: None });
        self.running.remove(&id);
        match call.number {
            libc::SYS_exit => {
                self.exiting.insert(id);
                self.look_after = SHORT_LOOK;
                self.resume(call, Reply::Execute)?;
            }
            libc::SYS_exit_group => {
                self.resume(call, Reply::Execute)?;
                self.await_end(process)?;
            }
            _ => return Ok(Some(call)),
        }
        Ok(None)
    }

    /// Finds out which of the threads that may be running are not.
    fn look(&mut self) -> anyhow::Result<()> {
        let activities: Vec<_> = self.running.iter().map(|id| (*id, process::activity(*id))).collect();
        if self.listener.has_call(Duration::ZERO)? {
            return Ok(());
        }
        for (id, activity) in activities.iter().copied() {
            if activity == Activity::Asleep {
                self.running.remove(&id);
            }
        }
        let mut ended = activities.into_iter().filter(|(_, activity)| *activity == Activity::Ended);
        ended.try_for_each(|(id, _)| self.on_thread_end(id))
    }

    fn on_thread_end(&mut self, id: Pid) -> anyhow::Result<()> {
        self.running.remove(&id);
        let Some(Thread { process, .. }) = self.all.remove(&id) else { return Ok(()) };
        if !self.exiting.remove(&id) {
            // Its process has crashed, or has executed another program.
            self.suspect_all();
        }
        let mut siblings = self.all.values_mut().filter(|thread| thread.process == process).peekable();
        if siblings.peek().is_none() {
            return self.await_end(process);
        }
        siblings.filter_map(|thread| thread.held.as_mut()).for_each(|(_, wait)| wait.wake_if_joining(id));
        Ok(())
    }

    /// Waits for a process that is ending, and forgets it.
    pub(super) fn await_end(&mut self, id: Pid) -> anyhow::Result<()> {
        let Some(process) = self.processes.remove(&id) else { return Ok(()) };
        process.await_end()?;
        self.all.retain(|_, thread| thread.process != id);
        self.running.retain(|thread| self.all.contains_key(thread));
        if id == self.first_process {
            let (_, status) =
                waitpid(Some(process::rustix_pid(id)?), WaitOptions::empty())?.context("no exit status")?;
            let signal = status.terminating_signal().map(|signal| 128 + signal);
            self.exit_status = status.exit_status().or(signal).map(|status| status as u8);
        }
        // As process 1 of its namespace, the simulator is the parent of all orphans.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        // Its parent gets SIGCHLD.
        self.suspect_all();
        Ok(())
    }
}
