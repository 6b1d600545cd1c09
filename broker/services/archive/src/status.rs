//! The state of a node's archiver, for operators and for the restorable point.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use warren_bucket::Counters;
use warren_types::{Epoch, QueueId, WallTime};

/// The state of archiving on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The URL of the node's bucket, if it has one.
    pub url: Option<String>,
    /// Everything that the archived queues led by this node had confirmed at this time can be restored. It is
    /// [`WallTime::EPOCH`] while that is unknown, and may decrease when the node takes over a queue.
    pub current_at: WallTime,
    /// The number of archived queues that the node leads.
    pub queues: u64,
    /// The approximate size of their committed entries that await an upload, in bytes.
    pub unarchived_bytes: u64,
    /// The reason why archiving currently fails. It is cleared when the failed work succeeds.
    pub error: Option<String>,
    /// The node's use of the bucket since it started.
    pub counters: Counters,
}

/// The queues whose archive or leader may have changed.
#[derive(Debug, Default)]
pub struct Changes {
    /// The state of each queue; `None` if the node no longer leads it.
    pub queues: BTreeMap<QueueId, Option<Completeness>>,
    /// All changes up to this time have been reported.
    pub known_until: WallTime,
}

/// The extent to which a queue's archive covers its log.
#[derive(Clone, Copy, Debug)]
pub struct Completeness {
    /// The epoch of the leadership.
    pub epoch: Epoch,
    /// The archive may lack the changes after this time; `None` if it lacks nothing.
    pub lacks_after: Option<WallTime>,
}

/// The controller's limits for deletion, which a wrong clock does not move.
#[derive(Clone, Debug, Default)]
pub struct Horizon {
    /// The start of the restore window. It never passes any queue's restorable point.
    pub since: WallTime,
    /// A later start for the queues that are not stalled.
    pub partial: PartialWindow,
    /// A lower bound for the present.
    pub steady_time: WallTime,
}

/// The start of the restore window for the queues whose restorable points have reached it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialWindow {
    since: WallTime,
    /// Ascending ranges that include all queues whose points are earlier.
    stalled: Vec<RangeInclusive<QueueId>>,
}

impl PartialWindow {
    /// The window is gossiped, so its size is limited. More stalled queues share ranges with their neighbours.
    const MAX_RANGES: usize = 256;

    /// A window from `since` on, for all queues but the `stalled` ones.
    #[must_use]
    pub fn new(since: WallTime, mut stalled: Vec<QueueId>) -> Self {
        stalled.sort_unstable();
        let groups = stalled.chunks(stalled.len().div_ceil(Self::MAX_RANGES).max(1));
        Self { since, stalled: groups.filter_map(|group| Some(*group.first()?..=*group.last()?)).collect() }
    }

    /// Its start.
    #[must_use]
    pub fn since(&self) -> WallTime {
        self.since
    }

    /// Its start, or [`WallTime::EPOCH`] if it does not apply to this queue.
    #[must_use]
    pub fn since_for(&self, queue: QueueId) -> WallTime {
        if self.stalled.iter().any(|range| range.contains(&queue)) { WallTime::EPOCH } else { self.since }
    }

    /// Moves its start back to this time, if it is later.
    pub fn limit(&mut self, time: WallTime) {
        self.since = self.since.min(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_window_of_limited_size_spares_every_stalled_queue() {
        let stalled: Vec<_> = (1..=1_000).rev().map(|nth| QueueId(3 * nth)).collect();
        let since = WallTime::from_millis(7);
        let window = PartialWindow::new(since, stalled.clone());
        assert!(window.stalled.len() <= PartialWindow::MAX_RANGES);
        assert!(stalled.iter().all(|queue| window.since_for(*queue) == WallTime::EPOCH));
        assert_eq!([1, 3_001].map(|id| window.since_for(QueueId(id))), [since; 2]);
        assert_eq!(PartialWindow::new(since, vec![QueueId(3), QueueId(5)]).since_for(QueueId(4)), since);
    }
}
