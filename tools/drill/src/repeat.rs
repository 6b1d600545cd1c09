//! Aggregates several runs of one drill.

use serde::Serialize;

use super::Report;

/// A measurement over several runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Spread {
    /// The median; of an even number of runs, the better of the two in the middle.
    pub median: u64,
    /// The worst run.
    pub worst: u64,
}

impl Spread {
    fn of(mut values: Vec<u64>) -> Option<Self> {
        values.sort_unstable();
        let worst = *values.last()?;
        let median = *values.get((values.len() - 1) / 2)?;
        Some(Self { median, worst })
    }
}

/// The results of several runs of a drill.
#[derive(Clone, Debug, Serialize)]
pub struct Repeated {
    /// The drill's name.
    pub drill: String,
    /// Whether the drill ran, and all runs passed.
    pub passed: bool,
    /// Why the drill was skipped, if it was.
    pub skipped: Option<String>,
    /// The longest time without a confirm, in milliseconds.
    pub confirm_gap_ms: Option<Spread>,
    /// The longest time without a delivery, in milliseconds.
    pub delivery_gap_ms: Option<Spread>,
    /// Time from the first fault until all replicas were in sync, in milliseconds.
    pub redundancy_ms: Option<Spread>,
    /// The runs.
    pub runs: Vec<Report>,
}

impl Repeated {
    /// Aggregates these runs.
    #[must_use]
    pub fn of(drill: &str, runs: Vec<Report>) -> Self {
        let figure = |value: fn(&Report) -> Option<u64>| Spread::of(runs.iter().filter_map(value).collect());
        Self {
            drill: drill.to_owned(),
            passed: !runs.is_empty() && runs.iter().all(|run| run.passed),
            skipped: None,
            confirm_gap_ms: figure(|run| Some(run.longest_confirm_gap_ms)),
            delivery_gap_ms: figure(|run| Some(run.longest_delivery_gap_ms)),
            redundancy_ms: figure(|run| run.back_in_sync_since_fault_ms),
            runs,
        }
    }

    /// A drill that cannot be carried out here.
    #[must_use]
    pub fn skipped(drill: &str, why: String) -> Self {
        Self { skipped: Some(why), ..Self::of(drill, Vec::new()) }
    }

    /// Whether a run failed. A skipped drill has neither passed nor failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.runs.iter().any(|run| !run.passed)
    }

    /// The sum of a count over all runs.
    #[must_use]
    pub fn sum(&self, count: fn(&Report) -> u64) -> u64 {
        self.runs.iter().map(count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_of_the_better_half_and_one_failure_fails_all() {
        let run = |gap| Report { passed: gap < 40, longest_confirm_gap_ms: gap, ..Report::default() };
        let repeated = Repeated::of("x", [30, 10, 20, 39].map(run).into());
        assert_eq!(repeated.confirm_gap_ms, Some(Spread { median: 20, worst: 39 }));
        assert_eq!((repeated.passed, repeated.redundancy_ms), (true, None));
        assert!(!Repeated::of("x", [30, 40].map(run).into()).passed);
    }

    #[test]
    fn a_skipped_drill_has_not_passed() {
        let skipped = Repeated::skipped("x", "it requires root".to_owned());
        assert!(!skipped.passed && !skipped.has_failed());
    }
}
