//! The scheduling delay of a node, and how much of a symptom it explains.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Monitor, wire};

/// A node is starved if it repeatedly waits for this long. The usual CPU quota stops a process for less than
/// 100 ms at a time, so a node that merely uses up its quota stays below.
const STARVED_FROM: Duration = Duration::from_millis(400);
/// A delay explains a symptom that lasts up to this many times as long. An exchange takes several turns of both ends, and
/// one that has timed out is repeated on a new connection.
const EXPLAINED_FACTOR: u32 = 8;

/// How long a node has recently been kept from running, per observation: by other processes, a CPU quota
/// or a pause. The field names are part of the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SchedulingDelay {
    /// The longest delay.
    #[serde(with = "wire::micros")]
    pub longest: Duration,
    /// The delay that was reached several times. A single pause does not raise it.
    #[serde(with = "wire::micros")]
    pub recurring: Duration,
}

impl SchedulingDelay {
    pub(super) fn is_starvation(self) -> bool {
        self.recurring >= STARVED_FROM
    }

    /// How much of the time between two observations a node with this delay counts. A single pause does not count,
    /// because the node has seen nothing meanwhile. Recurring ones do, or they would postpone a verdict twice: they make
    /// observations rare, and they raise the [`explained_time`].
    #[must_use]
    pub fn observed_time(self, elapsed: Duration) -> Duration {
        elapsed.min(Monitor::PERIOD.saturating_add(self.recurring))
    }
}

/// For how long a scheduling delay explains a symptom.
#[must_use]
pub const fn explained_time(delay: Duration) -> Duration {
    delay.saturating_mul(EXPLAINED_FACTOR)
}
