//! Invariants of a queue that hold between any two calls.

use std::hash::Hash;

use super::{Queue, Stage};

/// An invariant of a queue that does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invariant violated: {0}")]
pub struct Violation(&'static str);

impl<K: Copy + Eq + Hash> Queue<K> {
    /// Checks the queue's state against itself, message by message. Tests and simulators do
    /// so after every step.
    ///
    /// # Errors
    /// The first rule that does not hold.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        let held = |offset: &u64| {
            !self.ready.contains(*offset) && !self.leaving.contains(*offset) && !self.delayed.contains(*offset)
        };
        let leaving = self.holds.values().filter(|hold| hold.stage != Stage::Held).count() as u64;
        let returning = self.holds.values().filter(|hold| hold.stage == Stage::Returning).count() as u64;
        let live = self.leaving.iter().all(|range| self.first_ready_from(range.start).is_none_or(|at| at >= range.end));
        let rules = [
            (self.holds.keys().all(held), "who has a message has it alone"),
            (self.ready.is_consistent(), "only the first message of a group is unblocked"),
            (live, "what leaves is not ready"),
            (leaving == self.leaving_holds, "what leaves its holder is counted"),
            (returning == self.returning_holds, "returns under way are counted"),
            (self.are_hold_counts_consistent(), "who has messages knows how many"),
            (self.consumers.keys().len() as u64 == self.consumers.all_attached(), "who is attached is counted"),
        ];
        let broken = rules.into_iter().find(|(holds, _)| !holds);
        broken.map_or(Ok(()), |(_, rule)| Err(Violation(rule)))
    }

    /// Whether each consumer's numbers of messages, held in all and counted towards prefetch, are
    /// right.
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
