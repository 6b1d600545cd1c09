//! Proves that a command has caused the fault that it names. To the other nodes, a crash, a shutdown and a freeze look
//! alike, so the proof is the node's own report after its repair.

use std::time::Duration;

use serde::Deserialize;
use warren_http_client::encode;

use super::site::Site;
use crate::{Api, Fault, FaultError};

/// A shorter pause is no evidence of a freeze, because a busy machine causes it too.
const MIN_FREEZE: Duration = Duration::from_millis(500);

/// How a process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum End {
    Crashed,
    Interrupted,
    Stopped,
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct Previous {
    boot: u64,
    end: End,
}

/// A node's running process: `GET /api/nodes/{name}`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Process {
    incarnation: String,
    boot: u64,
    /// Only a node that answers has this field.
    uptime: Option<u64>,
    /// Nodes before 0.6.0 do not report it.
    previous_process: Option<Previous>,
    /// The sum of its pauses. Nodes before 0.6.0 do not report it.
    paused_ms: Option<u64>,
}

impl Process {
    pub(super) fn read(site: &Site, node: &str) -> Result<Self, FaultError> {
        site.get(&format!("/api/nodes/{}", encode(node)))
    }

    pub(super) const fn answers(&self) -> bool {
        self.uptime.is_some()
    }

    /// Whether its successor will report how it has ended.
    pub(super) const fn records_its_end(&self) -> bool {
        self.previous_process.is_some()
    }

    /// The catalog may not have registered the process yet, so its own report counts.
    pub(super) fn boot(&self) -> u64 {
        self.previous_process.map_or(self.boot, |previous| previous.boot.saturating_add(1))
    }

    /// The sum of the pauses since an earlier report; zero unless both reports have one.
    fn paused_since(&self, earlier: &Self) -> Duration {
        match (self.paused_ms, earlier.paused_ms) {
            (Some(after), Some(before)) => Duration::from_millis(after.saturating_sub(before)),
            _ => Duration::ZERO,
        }
    }

    /// Describes the fate of `before`, given that this process runs now. It is an error unless `fault` explains it.
    /// The node was known to be down for the duration `outage`.
    pub(super) fn prove(&self, fault: &Fault, before: &Self, outage: Duration) -> Result<&'static str, FaultError> {
        let is_same_disk = self.incarnation == before.incarnation;
        let end = self.previous_process.filter(|it| is_same_disk && it.boot == before.boot()).map(|it| it.end);
        let is_running = is_same_disk && self.boot() == before.boot();
        let was_frozen = self.paused_since(before) >= outage.max(MIN_FREEZE);
        let observed = match end {
            _ if is_running && was_frozen => "the same process had been paused, and has resumed",
            _ if is_running => "the same process has kept running",
            Some(End::Crashed) => "the process had ended without a shutdown",
            Some(End::Interrupted) => "the process had begun an orderly shutdown, and ended before completing it",
            Some(End::Stopped) => "the process had completed an orderly shutdown",
            Some(End::Unknown) | None => "the node has restarted, and the drill cannot know how its process had ended",
        };
        let is_proven = match fault {
            Fault::Kill(_) => end == Some(End::Crashed),
            Fault::Stop(_) => end == Some(End::Stopped),
            Fault::Isolate(_) => is_running && !was_frozen,
            // A suspended virtual machine may not notice its pause.
            _ => is_running,
        };
        if is_proven { Ok(observed) } else { Err(FaultError::WrongFault { fault: fault.to_string(), observed }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(incarnation: &str, boot: u64, end: End) -> Process {
        let previous_process = Some(Previous { boot: boot - 1, end });
        Process { incarnation: incarnation.to_owned(), boot, uptime: Some(1), previous_process, paused_ms: Some(700) }
    }

    #[test]
    fn each_fault_accepts_only_its_own_effect() {
        let before = process("a", 4, End::Crashed);
        let faults = [Fault::Kill, Fault::Stop, Fault::Freeze, Fault::Isolate].map(|fault| fault("n".to_owned()));
        let proven =
            |after: Process| faults.each_ref().map(|fault| after.prove(fault, &before, Duration::from_secs(3)).is_ok());
        assert_eq!(proven(process("a", 5, End::Crashed)), [true, false, false, false]);
        assert_eq!(proven(process("a", 5, End::Stopped)), [false, true, false, false]);
        assert_eq!(proven(before.clone()), [false, false, true, true]);
        assert_eq!(proven(Process { paused_ms: Some(3_000), ..before.clone() }), [false, false, true, true]);
        assert_eq!(proven(Process { paused_ms: Some(4_500), ..before.clone() }), [false, false, true, false]);
        for end in [End::Interrupted, End::Unknown] {
            assert_eq!(proven(process("a", 5, end)), [false; 4]);
        }
        assert_eq!(proven(process("a", 6, End::Crashed)), [false; 4], "a second restart");
        assert_eq!(proven(process("b", 4, End::Crashed)), [false; 4], "another disk");
        assert_eq!(proven(process("b", 5, End::Crashed)), [false; 4], "another disk");
    }
}
