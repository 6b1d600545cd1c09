//! Measures how much of the log each trailing mirror lacks, and so how far `max-lag` lets commits run ahead of it
//! (§4.2).

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use warren_types::{Index, Lag, Moment};

/// The maximum number of entries recorded. Commits wait for mirrors that are further behind, regardless of `max-lag`.
const MAX_STEPS: usize = 1 << 16;

/// One entry, with the totals up to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Step {
    messages: u64,
    bytes: u64,
    at: Moment,
}

/// The recorded entries of this epoch, without gaps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Trail {
    /// The index of the first step.
    first: Index,
    /// The totals (messages, bytes) before the first step. They are counted from an arbitrary
    /// point, so only differences are meaningful.
    before: (u64, u64),
    steps: VecDeque<Step>,
}

impl Trail {
    pub(crate) fn push(&mut self, index: Index, messages: u32, bytes: usize, at: Moment) {
        if self.steps.is_empty() || index.0 != self.first.0 + self.steps.len() as u64 {
            self.steps.clear();
            self.first = index;
        }
        let (messages_before, bytes_before) = self.steps.back().map_or(self.before, |step| (step.messages, step.bytes));
        let messages = messages_before + u64::from(messages);
        self.steps.push_back(Step { messages, bytes: bytes_before + bytes as u64, at });
        if self.steps.len() > MAX_STEPS {
            self.forget(self.first);
        }
    }

    /// Drops the steps up to this index.
    pub(crate) fn forget(&mut self, through: Index) {
        while self.first <= through
            && let Some(step) = self.steps.pop_front()
        {
            self.before = (step.messages, step.bytes);
            self.first = self.first.next();
        }
    }

    /// Drops the steps that are more than `max` behind the commit index. Used while no mirror is trailing.
    pub(crate) fn keep_within(&mut self, commit: Index, max: &Lag) {
        while self.first <= commit && !self.steps.is_empty() && self.reach(self.first.before(), max) < commit {
            self.forget(self.first);
        }
    }

    /// The totals up to the end of this entry, or `None` if it is not recorded.
    fn at(&self, index: Index) -> Option<(u64, u64)> {
        match (index.0 + 1).checked_sub(self.first.0)? {
            0 => Some(self.before),
            nth => self.steps.get(usize::try_from(nth).ok()? - 1).map(|step| (step.messages, step.bytes)),
        }
    }

    /// The highest index that may be committed while a mirror has this durable index, so that losing the leader loses
    /// at most `max`.
    pub(crate) fn reach(&self, durable: Index, max: &Lag) -> Index {
        let Some((messages, bytes)) = self.at(durable) else { return durable };
        let skip = usize::try_from(durable.0 + 1 - self.first.0).unwrap_or(usize::MAX);
        let Some(oldest) = self.steps.get(skip) else { return durable };
        let allowed = |step: &Step| {
            step.messages - messages <= max.messages
                && step.bytes - bytes <= max.bytes
                && step.at.micros_since(oldest.at) <= max.micros
        };
        let has = |step: &Step| step.messages <= messages && step.bytes <= bytes;
        let within = self.steps.partition_point(|step| has(step) || allowed(step));
        durable.max(Index(self.first.0 + within as u64).before())
    }

    /// How much is committed but not on the mirror's disk.
    pub(crate) fn lag(&self, durable: Index, commit: Index, now: Moment) -> Lag {
        let (Some(has), Some(committed)) = (self.at(durable), self.at(commit)) else { return Lag::default() };
        let skip = usize::try_from(durable.0 + 1 - self.first.0).unwrap_or(usize::MAX);
        let oldest = if durable < commit { self.steps.get(skip) } else { None };
        Lag {
            messages: committed.0.saturating_sub(has.0),
            bytes: committed.1.saturating_sub(has.1),
            micros: oldest.map_or(0, |oldest| now.micros_since(oldest.at)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten entries from index 5 on, each of 3 messages and 100 bytes, 10 µs apart.
    fn trail() -> Trail {
        let mut trail = Trail::default();
        for nth in 0..10 {
            trail.push(Index(5 + nth), 3, 100, Moment(nth * 10));
        }
        trail
    }

    fn lag(messages: u64, bytes: u64, micros: u64) -> Lag {
        Lag { messages, bytes, micros }
    }

    #[test]
    fn commits_run_ahead_as_far_as_each_bound_allows() {
        let trail = trail();
        let all = u64::MAX;
        for (max, reach) in [
            (lag(all, all, all), 14),
            (lag(0, all, all), 7),
            (lag(2, all, all), 7),
            (lag(3, all, all), 8),
            (lag(8, all, all), 9),
            (lag(all, 99, all), 7),
            (lag(all, 250, all), 9),
            (lag(all, all, 0), 8),
            (lag(all, all, 25), 10),
            (lag(6, 100, 50), 8),
        ] {
            assert_eq!(trail.reach(Index(7), &max), Index(reach), "{max:?}");
        }
        assert_eq!(trail.reach(Index(14), &lag(1, 1, 1)), Index(14));
    }

    /// Commits wait for all entries that are not recorded.
    #[test]
    fn commits_do_not_run_ahead_of_unrecorded_entries() {
        let all = lag(u64::MAX, u64::MAX, u64::MAX);
        let mut trail = trail();
        assert_eq!(trail.reach(Index(3), &all), Index(3));
        assert_eq!(trail.reach(Index(4), &all), Index(14));
        trail.forget(Index(8));
        assert_eq!(trail.reach(Index(6), &all), Index(6));
        assert_eq!(trail.reach(Index(8), &lag(3, 1_000, 1_000)), Index(9));
    }

    #[test]
    fn the_lag_is_the_data_that_a_failover_would_lose() {
        let trail = trail();
        assert_eq!(trail.lag(Index(7), Index(9), Moment(100)), lag(6, 200, 70));
        assert_eq!(trail.lag(Index(9), Index(9), Moment(100)), lag(0, 0, 0));
    }
}
