//! Transfers that the mover could not complete, and when to retry them. Each target queue has its own backlog, so a
//! full or unavailable target delays only its own messages. Messages without a route share one more backlog.
//!
//! A backlog holds offsets only: bodies stay in the log and are read again for each attempt. Nothing here is
//! replicated. A new leader restarts all unfinished transfers and rebuilds the backlogs.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use warren_queue::Reason;
use warren_ranges::RangeSet;
use warren_types::{Moment, QueueId};

use crate::step::{Deferral, Obstacle, Progress, Resumption};

/// The delay after the first failed round, in microseconds. It doubles with each further one.
const MIN_DELAY: u64 = 25_000;
const MAX_DELAY: u64 = 8_000_000;
/// A sweep over unroutable messages reads all of them, so the delay after it is at least this many
/// times its duration, up to [`MAX_SWEEP_DELAY`]. The shorter of the last two sweeps counts: a single slow one may have
/// waited for other transfers, a node or the bucket, which says nothing about the cost of the next.
const SWEEP_DELAY_FACTOR: u64 = 10;
const MAX_SWEEP_DELAY: u64 = 180_000_000;

/// The state that a retry of a transfer needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    reason: Reason,
    progress: Progress,
}

/// Offsets with their states. Consecutive offsets with equal states are stored as one run.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Runs(BTreeMap<u64, (u64, State)>);

impl Runs {
    /// The start of the run that contains the offset.
    fn find(&self, offset: u64) -> Option<u64> {
        self.0.range(..=offset).next_back().filter(|(_, (end, _))| offset < *end).map(|(start, _)| *start)
    }

    fn insert(&mut self, offset: u64, mut state: State) {
        self.remove(offset);
        let mut start = offset;
        let mut end = offset + 1;
        if let Some((before, (before_end, same))) = self.0.range(..offset).next_back().filter(|(_, run)| run.1 == state)
        {
            // Equal states share their list of queues.
            state = same.clone();
            if *before_end == offset {
                start = *before;
            }
        }
        if self.0.get(&end).is_some_and(|(_, next)| *next == state)
            && let Some((next_end, _)) = self.0.remove(&end)
        {
            end = next_end;
        }
        self.0.insert(start, (end, state));
    }

    fn remove(&mut self, offset: u64) {
        let Some((start, (end, state))) = self.find(offset).and_then(|start| self.0.remove_entry(&start)) else {
            return;
        };
        if start < offset {
            self.0.insert(start, (offset, state.clone()));
        }
        if offset + 1 < end {
            self.0.insert(offset + 1, (end, state));
        }
    }

    /// The offsets within a range, ascending.
    fn within(&self, range: Range<u64>) -> impl Iterator<Item = (u64, &State)> {
        let Range { start: from, end: to } = range;
        let runs = self.0.range(self.find(from).unwrap_or(from)..).take_while(move |(start, _)| **start < to);
        runs.flat_map(move |(start, (end, state))| (from.max(*start)..to.min(*end)).map(move |offset| (offset, state)))
    }

    fn end(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(_, (end, _))| *end)
    }
}

/// A batch of attempts. The next round starts when all of them have ended.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Round {
    open: usize,
    passed: usize,
    failed: usize,
    /// Whether it took the whole backlog.
    is_complete: bool,
}

/// One pass over the unroutable messages. Their routing keys differ, so the first one's result does not apply to the
/// others.
#[derive(Debug, Serialize, Deserialize)]
struct Sweep {
    left: Range<u64>,
    began: Moment,
}

#[derive(Debug, Serialize, Deserialize)]
struct Backlog {
    runs: Runs,
    round: Option<Round>,
    sweep: Option<Sweep>,
    /// The duration of the last complete sweep, in microseconds.
    last_sweep_micros: u64,
    /// The size of the next round for a target queue.
    batch: usize,
    delay: u64,
    /// When the next round starts.
    due: Moment,
}

impl Default for Backlog {
    /// A backlog begins with a failed attempt.
    fn default() -> Self {
        let round = Some(Round { failed: 1, ..Round::default() });
        Self {
            runs: Runs::default(),
            round,
            sweep: None,
            last_sweep_micros: 0,
            batch: 1,
            delay: MIN_DELAY,
            due: Moment(0),
        }
    }
}

impl Backlog {
    /// Sets the size and the time of the next round by the result of the last.
    fn plan(&mut self, last: &Round, now: Moment, max_batch: usize) {
        let batch = if last.failed == 0 { self.batch * 2 } else { last.passed };
        self.batch = batch.clamp(1, max_batch);
        if last.passed > 0 {
            self.delay = MIN_DELAY;
        }
        let swept = self.sweep.take_if(|sweep| self.runs.within(sweep.left.clone()).next().is_none());
        if swept.is_some() || self.sweep.is_none() && last.passed == 0 {
            let duration = swept.map_or(0, |sweep| now.micros_since(sweep.began));
            let previous = std::mem::replace(&mut self.last_sweep_micros, duration);
            let pause = duration.min(previous).saturating_mul(SWEEP_DELAY_FACTOR);
            self.due = now.plus_micros(self.delay.max(pause.min(MAX_SWEEP_DELAY)));
            self.delay = (self.delay * 2).min(MAX_DELAY);
        }
    }

    /// Starts a round with messages that are not being attempted for another backlog.
    fn start(
        &mut self,
        obstacle: Obstacle,
        now: Moment,
        max_batch: usize,
        attempts: &mut Attempts,
    ) -> Vec<(u64, Reason)> {
        let all = 0..self.runs.end();
        let (range, batch) = match obstacle {
            Obstacle::Queue(_) => (all, self.batch),
            Obstacle::NoRoute => (self.sweep.get_or_insert(Sweep { left: all, began: now }).left.clone(), max_batch),
        };
        let free = self.runs.within(range.clone()).filter(|(offset, _)| !attempts.contains_key(offset));
        let taken: Vec<_> = free.take(batch).collect();
        let next = taken.last().map_or(range.end, |(offset, _)| offset + 1);
        if let Some(sweep) = &mut self.sweep {
            sweep.left.start = next;
        }
        if taken.is_empty() {
            self.sweep = None;
            self.due = now.plus_micros(MIN_DELAY);
        } else {
            self.round = Some(Round { open: taken.len(), is_complete: next == range.end, ..Round::default() });
        }
        attempts.extend(taken.iter().map(|(offset, state)| (*offset, (obstacle, state.progress.clone()))));
        taken.into_iter().map(|(offset, state)| (offset, state.reason)).collect()
    }
}

/// The messages of all running rounds. A message is attempted for one backlog at a time.
type Attempts = BTreeMap<u64, (Obstacle, Progress)>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Backlogs {
    backlogs: BTreeMap<Obstacle, Backlog>,
    /// The messages of all backlogs.
    deferred: RangeSet,
    /// Messages that may be in several backlogs.
    shared: RangeSet,
    attempts: Attempts,
    /// When [`Backlogs::retry`] has work next.
    due: Option<Moment>,
    /// Targets that have caught up, until the mover is notified.
    unblocked: Vec<QueueId>,
}

impl Backlogs {
    /// The number of deferred messages.
    pub(super) fn len(&self) -> u64 {
        self.deferred.len()
    }

    pub(super) fn due(&self) -> Option<Moment> {
        self.due
    }

    /// The messages of the running rounds.
    pub(super) fn attempted(&self) -> impl Iterator<Item = u64> {
        self.attempts.keys().copied()
    }

    /// Starts the rounds that are due, and returns their messages.
    pub(super) fn retry(&mut self, now: Moment, max_batch: usize) -> Vec<(u64, Reason)> {
        let mut started = Vec::new();
        if self.due.is_none_or(|due| now < due) {
            return started;
        }
        self.backlogs.retain(|obstacle, backlog| {
            let mut has_caught_up = false;
            if let Some(round) = backlog.round.take_if(|round| round.open == 0) {
                // Under steady load the backlog is never empty while the mover keeps deferring.
                has_caught_up = round.is_complete && round.failed == 0;
                backlog.plan(&round, now, max_batch);
            }
            let is_over = backlog.round.is_none() && backlog.runs.0.is_empty();
            if let Obstacle::Queue(target) = obstacle
                && (has_caught_up || is_over)
            {
                self.unblocked.push(*target);
            }
            if !is_over && backlog.round.is_none() && backlog.due <= now {
                started.extend(backlog.start(*obstacle, now, max_batch, &mut self.attempts));
            }
            !is_over
        });
        self.due = self.backlogs.values().filter(|backlog| backlog.round.is_none()).map(|backlog| backlog.due).min();
        started
    }

    /// Where the mover resumes this message; `None` on its first attempt.
    pub(super) fn resumption(&self, offset: u64) -> Option<Box<Resumption>> {
        let (obstacle, progress) = self.attempts.get(&offset)?.clone();
        Some(Box::new(Resumption { obstacle, progress, is_last: self.backlogs_with(offset) <= 1 }))
    }

    /// The number of backlogs that hold a deferred message.
    fn backlogs_with(&self, offset: u64) -> usize {
        if !self.shared.contains(offset) {
            return 1;
        }
        self.backlogs.values().filter(|backlog| backlog.runs.find(offset).is_some()).count()
    }

    /// The mover has deferred a message.
    pub(super) fn defer(&mut self, deferral: Deferral, reason: Reason) {
        let Deferral { offset, obstacles, progress } = deferral;
        // If only its notification is refused, the message itself has been accepted.
        self.end_attempt(offset.0, |before| progress.is_notice && !before.is_notice);
        self.deferred.insert_one(offset.0);
        if obstacles.len() > 1 {
            self.shared.insert_one(offset.0);
        }
        for obstacle in obstacles {
            let backlog = self.backlogs.entry(obstacle).or_insert_with(|| {
                self.due = Some(Moment(0));
                Backlog::default()
            });
            backlog.runs.insert(offset.0, State { reason, progress: progress.clone() });
        }
    }

    /// The mover has completed an attempt. Returns whether the message is in no other backlog.
    pub(super) fn arrived(&mut self, offset: u64) -> bool {
        if !self.attempts.contains_key(&offset) {
            return true;
        }
        let is_last = self.backlogs_with(offset) <= 1;
        self.end_attempt(offset, |_| true);
        if is_last {
            self.deferred.remove_one(offset);
            self.shared.remove_one(offset);
        }
        is_last
    }

    /// Removes a message that no longer needs its transfer.
    pub(super) fn forget(&mut self, offset: u64) {
        if self.deferred.remove_one(offset) {
            self.shared.remove_one(offset);
            self.end_attempt(offset, |_| true);
            self.backlogs.values_mut().for_each(|backlog| backlog.runs.remove(offset));
        }
    }

    fn end_attempt(&mut self, offset: u64, has_passed: impl FnOnce(&Progress) -> bool) {
        let Some((obstacle, progress)) = self.attempts.remove(&offset) else { return };
        let Some(Backlog { runs, round: Some(round), .. }) = self.backlogs.get_mut(&obstacle) else { return };
        runs.remove(offset);
        let outcome = if has_passed(&progress) { &mut round.passed } else { &mut round.failed };
        *outcome += 1;
        round.open -= 1;
        if round.open == 0 {
            self.due = Some(Moment(0));
        }
    }

    /// Takes the targets to which the mover may publish new messages again.
    pub(super) fn take_unblocked(&mut self) -> Vec<QueueId> {
        std::mem::take(&mut self.unblocked)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_types::Offset;

    use super::*;

    const ONE: Obstacle = Obstacle::Queue(QueueId(1));
    const TWO: Obstacle = Obstacle::Queue(QueueId(2));

    fn defer(backlogs: &mut Backlogs, offset: u64, obstacles: &[Obstacle]) {
        let deferral =
            Deferral { offset: Offset(offset), obstacles: obstacles.to_vec(), progress: Progress::default() };
        backlogs.defer(deferral, Reason::Expired);
    }

    /// Retries until `end` in seconds. Returns the number of attempts and the completed messages.
    fn run(
        backlogs: &mut Backlogs,
        now: &mut Moment,
        end: u64,
        accepts: fn(Obstacle, u64) -> bool,
    ) -> (usize, Vec<u64>) {
        let mut attempts = 0;
        let mut completed = Vec::new();
        while let Some(due) = backlogs.due().filter(|due| due.0 < end * 1_000_000) {
            *now = due.max(*now);
            for (offset, _) in backlogs.retry(*now, 64) {
                attempts += 1;
                let Resumption { obstacle, is_last, .. } = *backlogs.resumption(offset).unwrap();
                if accepts(obstacle, offset) {
                    assert_eq!(backlogs.arrived(offset), is_last);
                    completed.extend(is_last.then_some(offset));
                } else {
                    defer(backlogs, offset, &[obstacle]);
                }
            }
        }
        (attempts, completed)
    }

    #[test]
    fn a_full_target_is_probed_with_one_message_and_then_drained_in_order() {
        let mut backlogs = Backlogs::default();
        let mut now = Moment(0);
        (0..10_000).for_each(|offset| defer(&mut backlogs, offset, &[ONE]));
        let (attempts, completed) = run(&mut backlogs, &mut now, 60, |_, _| false);
        assert!((8..20).contains(&attempts) && completed.is_empty(), "{attempts}");
        assert_eq!((backlogs.backlogs[&ONE].runs.0.len(), backlogs.take_unblocked()), (1, vec![]));
        assert_eq!(run(&mut backlogs, &mut now, 70, |_, _| true), (10_000, (0..10_000).collect()));
        assert_eq!((backlogs.len(), backlogs.due(), backlogs.take_unblocked()), (0, None, vec![QueueId(1)]));
    }

    #[test]
    fn a_message_for_two_targets_reaches_each_when_that_has_room() {
        let mut backlogs = Backlogs::default();
        let mut now = Moment(0);
        (0..100).for_each(|offset| defer(&mut backlogs, offset, &[ONE, TWO]));
        assert_eq!(run(&mut backlogs, &mut now, 10, |obstacle, _| obstacle == TWO).1, Vec::<u64>::new());
        assert!(!backlogs.backlogs.contains_key(&TWO) && backlogs.len() == 100);
        assert_eq!(run(&mut backlogs, &mut now, 30, |_, _| true), (100, (0..100).collect()));
    }

    #[test]
    fn unroutable_messages_do_not_hide_one_that_has_got_a_route() {
        let mut backlogs = Backlogs::default();
        let mut now = Moment(0);
        (0..1_000).for_each(|offset| defer(&mut backlogs, offset, &[Obstacle::NoRoute]));
        let (attempts, completed) = run(&mut backlogs, &mut now, 60, |_, offset| offset == 900);
        assert!(attempts < 20_000, "{attempts}");
        assert_eq!((completed, backlogs.len()), (vec![900], 999));
        (0..1_000).for_each(|offset| backlogs.forget(offset));
        assert_eq!(run(&mut backlogs, &mut now, 70, |_, _| true), (0, vec![]));
        assert_eq!(backlogs.due(), None);
    }

    /// Runs one failing sweep that takes this many seconds. Returns the whole seconds until the next one.
    fn pause_after_sweep(backlogs: &mut Backlogs, seconds: u64) -> u64 {
        let began = backlogs.due().unwrap();
        assert_eq!(backlogs.retry(began, 64), [(0, Reason::Expired)]);
        defer(backlogs, 0, &[Obstacle::NoRoute]);
        let ended = began.plus_micros(seconds * 1_000_000);
        assert_eq!(backlogs.retry(ended, 64), []);
        backlogs.due().unwrap().micros_since(ended) / 1_000_000
    }

    #[test]
    fn only_repeated_slow_sweeps_lengthen_the_pause() {
        let mut backlogs = Backlogs::default();
        defer(&mut backlogs, 0, &[Obstacle::NoRoute]);
        assert_eq!(backlogs.retry(Moment(0), 64), []);
        let pauses = [5, 0, 5, 6, 30, 30, 0].map(|seconds| pause_after_sweep(&mut backlogs, seconds));
        assert_eq!(pauses, [0, 0, 0, 50, 60, 180, 3]);
    }
}
