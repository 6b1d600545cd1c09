//! The jumps of the cluster's clock (§6.12). They divide its history into *eras*, within which timestamps ascend.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use warren_types::WallTime;

use super::{CLOCK_MARGIN, MILLISECOND, distance};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Jump {
    pub(super) from: WallTime,
    pub(super) to: WallTime,
    /// Otherwise it is inferred from two controllers' clocks, and a jump ahead may have been downtime.
    pub(super) is_observed: bool,
}

impl Jump {
    pub(super) fn is_backward(&self) -> bool {
        self.to < self.from
    }

    /// Moves a time as far as this jump has moved the clock.
    fn shift(&self, time: WallTime) -> WallTime {
        time.plus(self.to.since(WallTime::EPOCH)).minus(self.from.since(WallTime::EPOCH))
    }

    fn skips(&self, time: WallTime) -> bool {
        (self.from..self.to).contains(&time)
    }
}

/// A reading of the clock. Readings sort in the order in which they were taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Reading {
    pub(super) era: usize,
    pub(super) time: WallTime,
}

/// The timestamps that mislead a restore to one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClockErrors {
    /// Higher timestamps that were assigned before the time.
    pub(super) postdated: Vec<RangeInclusive<WallTime>>,
    /// Set with `postdated`: no earlier era has a timestamp that is above this one and up to the time.
    pub(super) corrected_above: Option<WallTime>,
    /// Set with `postdated` if the last jump was observed: all of those timestamps were assigned before this time.
    #[serde(default)]
    pub(super) corrected_at: Option<WallTime>,
    /// Lower timestamps that were assigned after it.
    pub(super) backdated: Vec<RangeInclusive<WallTime>>,
    /// The timestamps that a clock which was ahead assigned after it.
    #[serde(default)]
    pub(super) later: Vec<RangeInclusive<WallTime>>,
    /// Set if the clock never showed the time, but jumped over it from this one.
    pub(super) skipped_from: Option<WallTime>,
}

impl ClockErrors {
    pub(super) fn may_be_postdated(&self, time: WallTime) -> bool {
        self.postdated.iter().any(|times| times.contains(&time))
    }

    pub(super) fn may_be_backdated(&self, time: WallTime) -> bool {
        self.backdated.iter().any(|times| times.contains(&time))
    }

    /// Whether a recorded error explains this timestamp, and proves that it was assigned after the time.
    pub(super) fn is_later(&self, time: WallTime) -> bool {
        self.later.iter().any(|times| times.contains(&time)) && !self.may_be_postdated(time)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Timeline {
    /// The number of the era before the first of `jumps`.
    first_era: usize,
    jumps: Vec<Jump>,
}

impl Timeline {
    pub(super) fn push(&mut self, jump: Jump) {
        self.jumps.push(jump);
    }

    /// Whether another node has recorded this jump. Nodes follow a jump within seconds of each other.
    pub(super) fn contains(&self, jump: Jump) -> bool {
        let is_near = |one: WallTime, other: WallTime| distance(one, other) <= 2 * CLOCK_MARGIN;
        self.jumps
            .iter()
            .any(|it| it.is_backward() == jump.is_backward() && is_near(it.from, jump.from) && is_near(it.to, jump.to))
    }

    /// Drops the jumps that affect no time from `since` on.
    pub(super) fn expire(&mut self, since: WallTime) {
        let expired = self.jumps.iter().take_while(|jump| jump.from.max(jump.to) < since).count();
        self.jumps.drain(..expired);
        self.first_era += expired;
    }

    /// A time of the current era.
    pub(super) fn reading(&self, time: WallTime) -> Reading {
        Reading { era: self.first_era + self.jumps.len(), time }
    }

    /// The times of the era before the jump with this index.
    fn times(&self, nth: usize) -> RangeInclusive<WallTime> {
        let start = self.jumps[..nth].last().map_or(WallTime::EPOCH, |jump| jump.to);
        start..=self.jumps.get(nth).map_or(WallTime::MAX, |jump| jump.from)
    }

    /// Finds the last occasion on which the clock showed a time.
    pub(super) fn locate(&self, time: WallTime) -> (Reading, ClockErrors) {
        let shown = (0..=self.jumps.len()).rfind(|nth| self.times(*nth).contains(&time));
        let nth = shown.or_else(|| self.jumps.iter().rposition(|jump| jump.skips(time))).unwrap_or(0);
        let earlier = (0..nth).map(|nth| self.times(nth));
        let later = (nth + 1..=self.jumps.len()).map(|nth| self.times(nth));
        // Other nodes stamp entries too.
        let widen =
            |times: RangeInclusive<WallTime>| times.start().minus(CLOCK_MARGIN)..=times.end().plus(CLOCK_MARGIN);
        let postdated: Vec<_> = earlier.clone().filter(|times| *times.end() > time).map(widen).collect();
        let reached = earlier.map(widen).filter(|times| *times.start() <= time).map(|times| *times.end()).max();
        let last_jump = self.jumps[..nth].last().filter(|jump| jump.is_observed && !postdated.is_empty());
        let errors = ClockErrors {
            corrected_at: last_jump.map(|jump| jump.to),
            corrected_above: reached.filter(|_| !postdated.is_empty()),
            postdated,
            backdated: later.filter(|times| *times.end() < time).map(widen).collect(),
            later: shown.map(|nth| self.later_errors(nth, time)).unwrap_or_default(),
            skipped_from: self
                .jumps
                .get(nth)
                .filter(|_| shown.is_none() && !self.is_downtime(nth))
                .map(|jump| jump.from),
        };
        (Reading { era: self.first_era + nth, time }, errors)
    }

    /// The timestamps of the finished eras after the `nth` whose clock was ahead of that era's, which showed `time`.
    /// Only an observed jump has an exact size.
    fn later_errors(&self, nth: usize, time: WallTime) -> Vec<RangeInclusive<WallTime>> {
        let mut errors = Vec::new();
        // `time`, as the clock of each later era would have shown it.
        let mut shifted = time;
        for (start, end) in self.jumps.iter().zip(self.jumps.iter().skip(1)).skip(nth) {
            if !start.is_observed {
                break;
            }
            shifted = start.shift(shifted);
            if shifted > time {
                let first = shifted.plus(MILLISECOND).max(start.to.minus(CLOCK_MARGIN));
                errors.push(first..=end.from.plus(CLOCK_MARGIN));
            }
        }
        errors
    }

    /// Whether a jump ahead was neither observed, nor the start or the correction of a known error.
    fn is_downtime(&self, nth: usize) -> bool {
        let jump = self.jumps[nth];
        let corrects = self.jumps[..nth].last().is_some_and(|previous| jump.skips(previous.from));
        let is_corrected = self.jumps.get(nth + 1).is_some_and(|next| jump.skips(next.to));
        !(jump.is_observed || corrects || is_corrected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> WallTime {
        WallTime::from_millis(millis)
    }

    fn timeline(jumps: &[[WallTime; 2]], is_observed: bool) -> Timeline {
        Timeline { first_era: 0, jumps: jumps.iter().map(|&[from, to]| Jump { from, to, is_observed }).collect() }
    }

    #[test]
    fn a_clock_that_was_ahead_affects_only_its_own_timestamps() {
        let mut timeline = timeline(&[[ms(100_000), ms(900_000)], [ms(920_000), ms(120_000)]], true);
        let before = timeline.locate(ms(90_000)).1;
        assert_eq!(before, ClockErrors { later: vec![ms(895_000)..=ms(925_000)], ..ClockErrors::default() });
        // Another node may have jumped a little earlier, and before the time.
        assert!(before.is_later(ms(897_000)) && !timeline.locate(ms(98_000)).1.is_later(ms(897_000)));
        assert_eq!(timeline.locate(ms(110_000)).1.skipped_from, Some(ms(100_000)));
        let (reading, errors) = timeline.locate(ms(130_000));
        assert_eq!(reading.era, 2);
        assert!(errors.may_be_postdated(ms(910_000)) && !errors.may_be_postdated(ms(140_000)));
        assert_eq!(errors.corrected_above, Some(ms(105_000)));
        assert_eq!(errors.corrected_at, Some(ms(120_000)));
        timeline.expire(ms(930_000));
        assert_eq!(timeline.locate(ms(930_000)), (Reading { era: 2, time: ms(930_000) }, ClockErrors::default()));
    }

    #[test]
    fn a_clock_that_was_behind_does_not_hide_the_times_before_the_error() {
        let (reading, errors) =
            timeline(&[[ms(900_000), ms(100_000)], [ms(120_000), ms(920_000)]], true).locate(ms(800_000));
        assert_eq!(reading.era, 0);
        assert!(errors.may_be_backdated(ms(110_000)) && errors.skipped_from.is_none());
    }

    #[test]
    fn a_jump_is_recognized_although_nodes_follow_it_at_different_times() {
        let timeline = timeline(&[[ms(100_000), ms(900_000)], [ms(920_000), ms(916_000)]], true);
        let contains = |from, to| timeline.contains(Jump { from: ms(from), to: ms(to), is_observed: true });
        assert!(contains(103_000, 903_000) && contains(917_000, 913_000));
        assert!(!contains(160_000, 960_000), "a later jump of the same size");
        assert!(!contains(100_000, 500_000), "a smaller jump at the same time");
        assert!(!contains(916_000, 920_000), "the correction of a small jump");
    }

    #[test]
    fn downtime_is_a_clock_error_only_if_it_is_reverted() {
        let jumps = [[ms(100_000), ms(900_000)], [ms(920_000), ms(120_000)]];
        assert_eq!(timeline(&jumps[..1], false).locate(ms(110_000)).1, ClockErrors::default());
        assert_eq!(timeline(&jumps, false).locate(ms(110_000)).1.skipped_from, Some(ms(100_000)));
    }
}
