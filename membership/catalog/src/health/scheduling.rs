//! The scheduling delay of a node, and how much of a symptom it explains.

use serde::{Deserialize, Serialize};

use super::Monitor;

/// A node is starved if it repeatedly waits for this many microseconds. The usual CPU quota stops a process for less than
/// 100 ms at a time, so a node that merely uses up its quota stays below.
const STARVED_FROM: u64 = 400_000;
/// A delay explains a symptom that lasts up to this many times as long. An exchange takes several turns of both ends, and
/// one that has timed out is repeated on a new connection.
const EXPLAINED_FACTOR: u64 = 8;

/// How long a node has recently been kept from running, in microseconds per observation: by other processes, a CPU quota
/// or a pause. The field names are part of the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SchedulingDelay {
    /// The longest delay.
    pub longest: u64,
    /// The delay that was reached several times. A single pause does not raise it.
    pub recurring: u64,
}

impl SchedulingDelay {
    pub(super) const fn is_starvation(self) -> bool {
        self.recurring >= STARVED_FROM
    }
}

/// The number of consecutive observations of a symptom that a scheduling delay explains.
#[must_use]
pub const fn explained_observations(delay_micros: u64) -> u64 {
    delay_micros.saturating_mul(EXPLAINED_FACTOR) / Monitor::PERIOD
}
