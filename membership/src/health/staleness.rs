//! Tracks how old the reports of other nodes may be. A paused node reports its pause only afterwards. Until then, the only
//! sign is that its heartbeat stands still, which a faulty link does not cause, because any node relays gossip.

use std::collections::BTreeMap;
use std::time::Duration;

use warren_types::Process;

use super::PERIOD;

/// The last heartbeat of each process.
#[derive(Debug, Default)]
pub(super) struct Staleness(BTreeMap<Process, LastHeartbeat>);

#[derive(Debug)]
struct LastHeartbeat {
    heartbeat: u64,
    /// The number of observations since it arrived.
    age: u32,
}

impl Staleness {
    /// Adds an observation of these heartbeats, and forgets all other processes.
    pub(super) fn observe(&mut self, heartbeats: BTreeMap<Process, u64>) {
        let before = std::mem::take(&mut self.0);
        for (process, heartbeat) in heartbeats {
            let age = match before.get(&process) {
                Some(last) if last.heartbeat == heartbeat => last.age.saturating_add(1),
                _ => 0,
            };
            self.0.insert(process, LastHeartbeat { heartbeat, age });
        }
    }

    /// How long this node has run without a new heartbeat of the process.
    pub(super) fn of(&self, process: &Process) -> Duration {
        PERIOD * self.0.get(process).map_or(0, |last| last.age)
    }
}
