//! Tracks how old the reports of other nodes may be. A paused node reports its pause only afterwards. Until then, the only
//! sign is that its heartbeat stands still, which a faulty link does not cause, because any node relays gossip.

use std::collections::BTreeMap;
use std::time::Duration;

use warren_types::Process;

use super::PERIOD;

/// The last heartbeat of each process, and the number of observations since it arrived.
#[derive(Debug, Default)]
pub(super) struct Staleness(BTreeMap<Process, (u64, u32)>);

impl Staleness {
    /// Adds an observation of these heartbeats, and forgets all other processes.
    pub(super) fn observe(&mut self, heartbeats: BTreeMap<Process, u64>) {
        let aged = |(process, heartbeat)| {
            let unchanged = self.0.get(&process).filter(|(known, _)| *known == heartbeat);
            (process, (heartbeat, unchanged.map_or(0, |(_, age)| age.saturating_add(1))))
        };
        self.0 = heartbeats.into_iter().map(aged).collect();
    }

    /// How long this node has run without a new heartbeat of the process.
    pub(super) fn of(&self, process: &Process) -> Duration {
        PERIOD * self.0.get(process).map_or(0, |(_, age)| *age)
    }
}
