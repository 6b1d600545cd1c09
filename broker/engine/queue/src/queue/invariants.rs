//! Invariants of a queue that hold between any two calls.

use std::hash::Hash;

use super::{Queue, Stage};

/// An invariant of a queue that does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invariant violated: {0}")]
pub struct Violation(&'static str);

impl<K: Copy + Eq + Hash> Queue<K> {
    /// Checks the consistency of the queue's state, message by message. Tests and simulators call it after every step.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        let held = |offset: &u64| {
            !self.ready.contains(*offset) && !self.leaving.contains(*offset) && !self.delayed.contains(*offset)
        };
        let leaving = self.holds.values().filter(|hold| hold.stage != Stage::Held).count() as u64;
        let returning = self.holds.values().filter(|hold| hold.stage == Stage::Returning).count() as u64;
        let live = self.leaving.iter().all(|range| self.first_ready_from(range.start).is_none_or(|at| at >= range.end));
        let rules = [
            (self.holds.keys().all(held), "a held message is in no other state"),
            (self.ready.is_consistent(), "only the first message of a group is unblocked"),
            (live, "a leaving message is not ready"),
            (leaving == self.leaving_holds, "leaving holds are counted"),
            (returning == self.returning_holds, "returning holds are counted"),
            (self.are_hold_counts_consistent(), "the counters of holders match their holds"),
            (self.consumers.keys().len() as u64 == self.consumers.all_attached(), "attached consumers are counted"),
        ];
        let broken = rules.into_iter().find(|(holds, _)| !holds);
        broken.map_or(Ok(()), |(_, rule)| Err(Violation(rule)))
    }

    /// Whether both counters of each holder agree with the holds.
    fn are_hold_counts_consistent(&self) -> bool {
        let mut slots = vec![(0, 0); self.consumers.slots().count()];
        for hold in self.holds.values() {
            if let Some((held, hold_count)) = slots.get_mut(hold.slot as usize) {
                *held += u32::from(hold.stage != Stage::Settling);
                *hold_count += 1;
            }
        }
        self.consumers.slots().eq(slots)
    }
}
