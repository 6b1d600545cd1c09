//! Decides which time a node uses, from all that it knows about the clocks. It does no I/O.
//!
//! Time that jumps ahead expires messages, and so does the correction of a time that was behind. The decision therefore
//! prefers the earliest clock that is not provably wrong, and a clock is wrong if it is before a time that has passed.

use warren_types::CLOCK_TOLERANCE;
use warren_types::plural;

/// Two clocks agree if they differ by at most this many microseconds.
const TOLERANCE: u64 = CLOCK_TOLERANCE * 1_000;

pub(super) const fn agree(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= TOLERANCE
}

/// Another node's answer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    /// Its system clock. Release 0.1.0 reports none.
    pub(super) system: Option<i64>,
    /// The time that it uses, unless that is [provisional](Verdict::Provisional).
    pub(super) agreed: Option<i64>,
}

/// The time to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A majority agrees on it, or did so earlier.
    Agreed(i64),
    /// The settled time, although a majority of the clocks has been set back.
    Held(i64),
    /// No majority is known.
    Provisional(i64),
}

pub(super) struct Poll {
    pub(super) own: i64,
    /// The time in use, unless it is provisional.
    pub(super) agreed: Option<i64>,
    /// A time that the cluster has certainly reached.
    pub(super) settled: i64,
    /// Whether a majority has been behind `settled` for long enough to be believed.
    pub(super) may_go_back: bool,
    pub(super) others: Vec<Reading>,
    /// The number of nodes in the cluster.
    pub(super) nodes: usize,
}

impl Poll {
    /// The system clocks, beginning with this node's.
    fn clocks(&self) -> impl Iterator<Item = i64> {
        [self.own].into_iter().chain(self.others.iter().filter_map(|reading| reading.system))
    }

    pub(super) fn majority(&self) -> Option<i64> {
        self.clocks().find(|clock| self.clocks().filter(|other| agree(*clock, *other)).count() * 2 > self.nodes)
    }

    fn is_plausible(&self, clock: i64) -> bool {
        clock.saturating_add_unsigned(TOLERANCE) >= self.settled
    }

    pub(super) fn verdict(&self) -> Verdict {
        let own_or = |clock: i64| if agree(self.own, clock) { self.own } else { clock };
        let mut elsewhere = self.others.iter().filter_map(|reading| reading.agreed);
        match self.majority() {
            // The nodes go back together, or a failover would make the time jump.
            Some(clock) if self.is_plausible(clock) || self.may_go_back || elsewhere.any(|used| agree(used, clock)) => {
                Verdict::Agreed(own_or(clock))
            }
            Some(_) => Verdict::Held(self.settled),
            None => match self.agreed.or_else(|| elsewhere.next()) {
                Some(agreed) => Verdict::Agreed(own_or(agreed)),
                None => {
                    let earliest = self.clocks().filter(|clock| self.is_plausible(*clock)).min();
                    Verdict::Provisional(earliest.map_or(self.settled, own_or))
                }
            },
        }
    }

    pub(super) fn alarm(&self) -> Option<String> {
        let (used, source) = match self.verdict() {
            Verdict::Agreed(used) => (used, "the other nodes, whose time this node uses"),
            Verdict::Held(used) => (used, "the cluster's time, which follows if the clocks stay set back"),
            Verdict::Provisional(used) if self.clocks().all(|clock| agree(clock, used)) => return None,
            Verdict::Provisional(_) => {
                return Some("clock: the nodes disagree, and no clock has a majority".to_owned());
            }
        };
        let side = if self.own > used { "ahead of" } else { "behind" };
        (!agree(self.own, used)).then(|| format!("clock: {} {side} {source}", roughly(self.own.abs_diff(used))))
    }
}

/// A duration in microseconds as text that the error of a reading rarely changes.
fn roughly(micros: u64) -> String {
    let units = [(86_400_000_000, "day"), (3_600_000_000, "hour"), (60_000_000, "minute")];
    let (size, unit) = units.into_iter().find(|(size, _)| micros >= size - size / 50).unwrap_or((1_000_000, "second"));
    plural(micros.saturating_add(size / 2) / size, unit)
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Agreed, Held, Provisional};
    use super::*;

    const HOUR: i64 = 3_600_000_000;
    const DAY: i64 = 24 * HOUR;

    /// The true time is 0. A node without an agreement has been down for an hour.
    fn poll(own: i64, agreed: Option<i64>, others: &[i64], nodes: usize) -> Poll {
        let others = others.iter().map(|clock| Reading { system: Some(*clock), agreed: None }).collect();
        Poll { own, agreed, settled: agreed.unwrap_or(-HOUR), may_go_back: false, others, nodes }
    }

    #[test]
    fn a_majority_overrules_a_clock() {
        let wrong = poll(30 * DAY, None, &[0, 7], 3);
        assert_eq!(wrong.verdict(), Agreed(0));
        assert_eq!(
            wrong.alarm().as_deref(),
            Some("clock: 30 days ahead of the other nodes, whose time this node uses")
        );
        let right = poll(7, None, &[30 * DAY, 0], 3);
        assert_eq!((right.verdict(), right.alarm()), (Agreed(7), None));
        assert_eq!(poll(DAY, Some(0), &[DAY], 3).verdict(), Agreed(DAY), "the clocks were set together");
    }

    #[test]
    fn without_a_majority_the_last_agreement_holds() {
        assert_eq!(poll(DAY, Some(0), &[0], 3).verdict(), Agreed(0));
        assert_eq!(poll(DAY, Some(0), &[], 3).verdict(), Agreed(0));
        let mut restarted = poll(DAY, None, &[2 * DAY], 3);
        restarted.others[0].agreed = Some(0);
        assert_eq!(restarted.verdict(), Agreed(0), "the other node remembers it");
    }

    #[test]
    fn a_tie_goes_to_the_earliest_clock_that_has_not_passed() {
        for (own, other) in [(DAY, 0), (0, DAY), (-DAY, 0), (0, -DAY)] {
            let tie = poll(own, None, &[other], 2);
            assert_eq!((tie.verdict(), tie.alarm().is_some()), (Provisional(0), true), "{own} and {other}");
        }
        let few = poll(0, None, &[7], 5);
        assert_eq!((few.verdict(), few.alarm()), (Provisional(0), None));
    }

    /// The correction of such clocks would age the messages that were published meanwhile.
    #[test]
    fn a_step_back_of_less_than_a_minute_is_not_followed() {
        const SECOND: i64 = 1_000_000;
        assert_eq!(poll(-30 * SECOND, Some(0), &[-30 * SECOND], 3).verdict(), Held(0));
        assert_eq!(poll(-4 * SECOND, Some(0), &[-4 * SECOND], 3).verdict(), Agreed(-4 * SECOND));
    }

    #[test]
    fn time_goes_back_only_after_a_while_or_to_undo_a_jump() {
        let mut back = poll(-DAY, Some(0), &[-DAY], 3);
        assert_eq!((back.verdict(), back.alarm().is_some()), (Held(0), true));
        assert_eq!(Poll { may_go_back: true, ..poll(-DAY, Some(0), &[], 1) }.verdict(), Agreed(-DAY));
        back.others[0].agreed = Some(-DAY);
        assert_eq!(back.verdict(), Agreed(-DAY), "the other node has waited");
        assert_eq!(Poll { settled: 0, ..poll(0, Some(DAY), &[], 1) }.verdict(), Agreed(0));
    }
}
