//! The order in which messages have died, which differs from that of their offsets after single rejections and with
//! priorities. It is not replicated: a new leader transfers the remaining dead letters oldest first.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use warren_queue::Reason;
use warren_ranges::RangeSet;

/// The maximum number of runs. Further dead letters follow in the order of their offsets.
const MAX_RUNS: usize = 65_536;

/// The messages that wait for the mover, by reason.
pub(super) type Waiting = BTreeMap<Reason, RangeSet>;

/// Runs of consecutive offsets. They may include messages that no longer wait.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct DeathOrder(VecDeque<(Reason, Range<u64>)>);

/// Expired messages are left out, because they are read in sweeps over the log.
pub(super) const fn is_ordered(reason: Reason) -> bool {
    matches!(reason, Reason::Rejected | Reason::MaxLength | Reason::DeliveryLimit)
}

impl DeathOrder {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a message that has just died.
    pub(super) fn push_back(&mut self, offset: u64, reason: Reason) {
        let has_room = self.0.len() < MAX_RUNS;
        match self.0.back_mut() {
            Some((same, run)) if *same == reason && run.end == offset => run.end += 1,
            _ if has_room && is_ordered(reason) => self.0.push_back((reason, offset..offset + 1)),
            _ => {}
        }
    }

    /// Adds a message whose transfer is repeated. The window of the mover bounds their number.
    pub(super) fn push_front(&mut self, offset: u64, reason: Reason) {
        if is_ordered(reason) {
            self.0.push_front((reason, offset..offset + 1));
        }
    }

    /// The first message that still waits. Earlier entries are removed.
    pub(super) fn first(&mut self, waiting: &Waiting) -> Option<(u64, Reason)> {
        while let Some((reason, run)) = self.0.front() {
            let first = waiting.get(reason).and_then(|offsets| offsets.first_from(run.start));
            if let Some(offset) = first.filter(|offset| run.contains(offset)) {
                return Some((offset, *reason));
            }
            self.0.pop_front();
        }
        self.0.shrink_to(4);
        None
    }

    /// The messages that still wait, in order.
    pub(super) fn iter<'a>(&'a self, waiting: &'a Waiting) -> impl Iterator<Item = u64> + 'a {
        self.0.iter().filter_map(|(reason, run)| Some((waiting.get(reason)?, run))).flat_map(|(offsets, run)| {
            offsets.iter_from(run.start).flatten().take_while(move |offset| *offset < run.end)
        })
    }
}
