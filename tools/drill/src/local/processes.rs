//! Starts, ends and freezes the processes of nodes.

use std::time::Instant;

use rustix::process::{Pid, Signal};
use warren_local_cluster::{Node, process};
use warren_membership::invariant_checks;
use warren_types::plural;

use super::inject::{Check, check};
use super::{Local, POLL_INTERVAL, PROCESS_TIMEOUT, clock, slow_sync};
use crate::evidence::Observation;
use crate::{Cluster, FaultError};

/// The highest resident memory of a node's process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PeakMemory {
    pub(crate) bytes: u64,
    pub(crate) node: String,
}

impl Local {
    /// The highest peak of all processes that the drill has started.
    pub(crate) fn highest_memory(&self) -> Option<PeakMemory> {
        for name in self.started.keys() {
            self.record_memory(name);
        }
        self.highest_memory.lock().clone()
    }

    fn record_memory(&self, name: &str) {
        let peak = self.peak_memory(name).map(|bytes| PeakMemory { bytes, node: name.to_owned() });
        let mut highest = self.highest_memory.lock();
        *highest = highest.take().max(peak);
    }

    pub(super) fn start(&mut self, name: &str) -> Result<Check, FaultError> {
        let node = self.stopped(name)?;
        let mut within = match &self.network {
            Some(network) => network.prefix(self.index_of(name)?),
            None => Vec::new(),
        };
        let environment = self.environment(node)?;
        if !environment.is_empty() {
            within.push("env".to_owned());
            within.extend(environment);
        }
        let started = process::start_within(&within, self.program(name), node)?;
        let pid = Pid::from_child(&started);
        let name = name.to_owned();
        if let Some(mut ended) = self.started.insert(name.clone(), started) {
            // Reaps a process that has exited without a fault.
            let _ = ended.try_wait();
        }
        Ok(check(move |local| match (process::server_program(pid), local.exit_status(&name, pid).flatten()) {
            (Some(program), _) => Ok(Observation::Effect(format!("process {pid} runs {}", program.display()))),
            (None, Some(_)) => Err(FaultError::NotRunning(name.clone())),
            (None, None) => Ok(Observation::Pending(format!("process {pid} does not run the server"))),
        }))
    }

    /// The variables that a node gets from the drill, as `NAME=VALUE`.
    fn environment(&self, node: &Node) -> Result<Vec<String>, FaultError> {
        let mut environment = Vec::new();
        let mut libraries = Vec::new();
        // The nodes of an existing cluster outlive the drill, and must not keep the checks.
        if self.temporary.is_some() && std::env::var_os(invariant_checks::VARIABLE).is_none() {
            environment.push(format!("{}=1", invariant_checks::VARIABLE));
        }
        if self.setup.clocks {
            let (library, variables) = clock::prepare(&node.directory)?;
            libraries.push(library.display().to_string());
            environment.extend(variables);
        }
        if self.setup.slow_syncs {
            let (library, variable) = slow_sync::prepare(&node.directory)?;
            libraries.push(library.display().to_string());
            environment.push(variable);
        }
        if !libraries.is_empty() {
            environment.push(format!("LD_PRELOAD={}", libraries.join(":")));
        }
        Ok(environment)
    }

    /// Ends a node's process with SIGKILL or SIGTERM.
    pub(super) fn end(&self, name: &str, signal: Signal) -> Result<Check, FaultError> {
        self.record_memory(name);
        let pid = self.signal(name, signal)?;
        let name = name.to_owned();
        Ok(check(move |local| {
            local.record_memory(&name);
            Ok(match local.exit_status(&name, pid) {
                Some(Some(status)) => Observation::Effect(format!("process {pid} has ended ({status})")),
                None if !process::is_server_of(pid, &local.node(&name)?.config_file()) => {
                    Observation::Effect(format!("process {pid} has ended"))
                }
                _ => Observation::Pending(format!("process {pid} still exists")),
            })
        }))
    }

    pub(super) fn set_frozen(&self, name: &str, is_frozen: bool) -> Result<Check, FaultError> {
        let pid = self.signal(name, if is_frozen { Signal::STOP } else { Signal::CONT })?;
        let name = name.to_owned();
        Ok(check(move |local| {
            local.pid(&name)?;
            Ok(observe_threads(pid, is_frozen))
        }))
    }

    /// The node, once its process is gone.
    pub(super) fn stopped(&self, name: &str) -> Result<&Node, FaultError> {
        let node = self.node(name)?;
        let deadline = Instant::now() + PROCESS_TIMEOUT;
        while process::running(node).is_some() {
            if Instant::now() > deadline {
                return Err(FaultError::StopTimeout { node: name.to_owned(), timeout: PROCESS_TIMEOUT });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(node)
    }

    pub(super) fn pid(&self, name: &str) -> Result<Pid, FaultError> {
        process::running(self.node(name)?).ok_or_else(|| FaultError::NotRunning(name.to_owned()))
    }

    fn signal(&self, name: &str, signal: Signal) -> Result<Pid, FaultError> {
        let pid = self.pid(name)?;
        process::signal(pid, signal, "signal")?;
        Ok(pid)
    }

    /// `None` if the drill has not started this process, and `Some(None)` while the process runs.
    fn exit_status(&mut self, name: &str, pid: Pid) -> Option<Option<std::process::ExitStatus>> {
        self.started.get_mut(name).filter(|child| Pid::from_child(child) == pid)?.try_wait().ok()
    }
}

/// The numbers of a process's live threads.
pub(super) struct Threads {
    pub(super) stopped: usize,
    others: usize,
}

pub(super) fn count_threads(pid: Pid) -> Threads {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let stats = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("stat")).ok());
    let states: Vec<char> = stats.filter_map(|stat| process::state(&stat)).collect();
    let stopped = states.iter().filter(|state| **state == 'T').count();
    let others = states.iter().filter(|state| !matches!(state, 'T' | 'Z' | 'X')).count();
    Threads { stopped, others }
}

fn observe_threads(pid: Pid, is_frozen: bool) -> Observation {
    let Threads { stopped, others } = count_threads(pid);
    let has_effect = if is_frozen { stopped > 0 && others == 0 } else { others > 0 && stopped == 0 };
    let state = format!("process {pid} has {}, {stopped} in state T", plural(stopped + others, "thread"));
    Observation::of(has_effect, state)
}

/// Whether SIGSTOP has frozen this node.
pub(super) fn is_frozen(node: &Node) -> bool {
    let stat = process::running(node).and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/stat")).ok());
    stat.is_some_and(|stat| process::state(&stat) == Some('T'))
}

/// A field of `/proc/PID/status` in bytes, if the node runs.
pub(crate) fn memory(node: &Node, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process::running(node)?)).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|kibibytes| kibibytes * 1024)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_local_cluster::Interrupts;

    use super::*;
    use crate::Evidence;

    #[test]
    fn only_a_stopped_process_counts_as_frozen() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let before = observe_threads(pid, true);
        process::signal(pid, Signal::STOP, "freeze").unwrap();
        let frozen = Evidence::collect(&"", PROCESS_TIMEOUT, &Interrupts::default(), || Ok(observe_threads(pid, true)));
        let thawed = observe_threads(pid, false);
        child.kill().and_then(|()| child.wait()).unwrap();
        assert!(frozen.is_ok(), "{frozen:?}");
        for observation in [before, thawed, observe_threads(pid, true), observe_threads(pid, false)] {
            assert!(matches!(observation, Observation::Pending(_)), "{observation:?}");
        }
    }
}
