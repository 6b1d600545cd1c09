//! Starts the jobs that are due, oldest first. Its work depends on the queues that change, and not on the idle ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use warren_bucket::BucketError;
use warren_shard::step::ArchiveProgress;
use warren_types::{QueueId, WallTime};

use crate::host::Host;
use crate::job::{Context, Failure, Job};
use crate::tracker::{IMMEDIATELY, Tracker};
use crate::{Activity, Completeness};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_UPLOADS: usize = 32;
const MAX_SWEEPS: usize = 4;
/// A single failure is normal, for example during a failover.
const REPORT_AFTER_FAILURES: u32 = 2;
/// A clock that goes back by more than this invalidates the schedule.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

struct Queue {
    tracker: Tracker,
    is_busy: bool,
    /// Whether the clock was set back during the running job, which has a copy of the times from before.
    has_outdated_job: bool,
    /// The end of the last upload job, or of the backoff after it.
    not_before: WallTime,
}

/// A queue with its time in one of the scheduler's indexes. The earliest one sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TimedQueue {
    time: WallTime,
    queue: QueueId,
}

type ByTime = BTreeSet<TimedQueue>;

/// A job that has ended.
struct Outcome<H> {
    job: Job<H>,
    result: Result<(), Failure>,
}

/// The jobs of one kind.
struct Lane<H> {
    due: ByTime,
    running: JoinSet<Outcome<H>>,
    /// The number of consecutive failures of each queue.
    failures: BTreeMap<QueueId, u32>,
    errors: BTreeMap<QueueId, String>,
    /// Backoff for all queues, so that the requests during an outage do not grow with their number.
    pauses: u32,
    paused_until: Instant,
}

impl<H: Host> Lane<H> {
    fn new() -> Self {
        Self {
            due: ByTime::new(),
            running: JoinSet::new(),
            failures: BTreeMap::new(),
            errors: BTreeMap::new(),
            pauses: 0,
            paused_until: Instant::now(),
        }
    }

    /// The queue whose job may start now.
    fn next(&self, now: WallTime, max_running: usize) -> Option<QueueId> {
        let first = self.due.first()?;
        let may_start = first.time <= now && self.running.len() < max_running && self.paused_until <= Instant::now();
        may_start.then_some(first.queue)
    }

    fn clear_failures(&mut self, queue: QueueId) {
        self.failures.remove(&queue);
        self.errors.remove(&queue);
    }

    /// Records the result of a job. After a failure, returns the delay until the retry.
    fn record(&mut self, outcome: &Outcome<H>) -> Option<Duration> {
        let Job { context, queue, .. } = &outcome.job;
        let Err(failure) = &outcome.result else {
            self.pauses = 0;
            self.paused_until = Instant::now();
            self.clear_failures(*queue);
            return None;
        };
        if matches!(failure, Failure::Bucket(BucketError::Unavailable(_))) && self.paused_until <= Instant::now() {
            self.pauses += 1;
            self.paused_until = Instant::now() + context.settings.backoff(self.pauses);
        }
        let failures = self.failures.entry(*queue).or_default();
        *failures += 1;
        if self.pauses.max(*failures) >= REPORT_AFTER_FAILURES && !matches!(failure, Failure::Interrupted) {
            self.errors.insert(*queue, format!("{}: {failure}", context.host.describe(*queue)));
        }
        Some(context.settings.backoff(*failures))
    }
}

struct Scheduler<H> {
    context: Arc<Context<H>>,
    queues: BTreeMap<QueueId, Queue>,
    uploads: Lane<H>,
    sweeps: Lane<H>,
    /// The queues with unarchived changes, by the time up to which they are restorable.
    behind: ByTime,
    archived_queues: u64,
    unarchived_bytes: u64,
    /// The start of the last complete poll. All changes before it are known.
    polled_at: WallTime,
}

pub(crate) async fn run<H: Host>(context: &Arc<Context<H>>) {
    let mut scheduler = Scheduler {
        context: Arc::clone(context),
        queues: BTreeMap::new(),
        uploads: Lane::new(),
        sweeps: Lane::new(),
        behind: ByTime::new(),
        archived_queues: 0,
        unarchived_bytes: 0,
        polled_at: WallTime::EPOCH,
    };
    let mut next_poll = Instant::now();
    loop {
        tokio::select! {
            () = sleep_until(next_poll) => {
                scheduler.poll().await;
                let delay = if scheduler.behind.is_empty() { IDLE_POLL_INTERVAL } else { POLL_INTERVAL };
                next_poll = Instant::now() + delay.min(context.settings.interval / 4);
            }
            Some(Ok(outcome)) = scheduler.uploads.running.join_next() => {
                let delay = scheduler.uploads.record(&outcome).unwrap_or(Duration::ZERO);
                scheduler.finish(outcome.job, context.host.now().plus(delay)).await;
            }
            Some(Ok(mut outcome)) = scheduler.sweeps.running.join_next() => {
                if let Some(delay) = scheduler.sweeps.record(&outcome) {
                    outcome.job.leadership.sweep_at = Some(context.host.now().plus(delay));
                }
                scheduler.finish(outcome.job, IMMEDIATELY).await;
            }
        }
        scheduler.start_jobs();
    }
}

impl<H: Host> Scheduler<H> {
    async fn poll(&mut self) {
        let now = self.context.host.now();
        if now.plus(CLOCK_TOLERANCE) < self.polled_at {
            self.polled_at = WallTime::EPOCH;
            for id in Vec::from_iter(self.queues.keys().copied()) {
                self.update(id, |queue| {
                    queue.tracker.reset_times();
                    queue.has_outdated_job = queue.is_busy;
                    queue.not_before = IMMEDIATELY;
                });
            }
        }
        for (id, progress) in self.context.host.changes().await {
            self.observe(id, progress);
            tokio::task::consume_budget().await;
        }
        self.polled_at = now;
        self.publish_status();
    }

    fn publish_status(&self) {
        let Context { archiver, host, .. } = &*self.context;
        archiver.report(Activity::Upload, self.uploads.errors.values().next().cloned());
        archiver.report(Activity::Expiry, self.sweeps.errors.values().next().cloned());
        let has_lease = host.has_lease();
        let crate::State { status, changed, observed, .. } = &mut *archiver.state.lock();
        changed.queues.extend(std::mem::take(observed));
        changed.known_until = self.polled_at;
        // Without a lease, another node may have confirmed messages of the queues that this one seems to lead.
        let limit = if has_lease { self.polled_at } else { status.current_at };
        status.current_at = self.behind.first().map_or(limit, |oldest| limit.min(oldest.time));
        status.queues = self.archived_queues;
        status.unarchived_bytes = self.unarchived_bytes;
    }

    fn observe(&mut self, id: QueueId, progress: Option<ArchiveProgress>) {
        self.context.archiver.state.lock().observed.insert(id, None);
        let epoch = progress.as_ref().map(|progress| progress.epoch);
        let known = self.remove(id).filter(|queue| Some(queue.tracker.leadership.epoch) == epoch);
        if known.is_none() {
            self.uploads.clear_failures(id);
            self.sweeps.clear_failures(id);
        }
        let Some(progress) = progress else { return };
        let now = self.context.host.now();
        let mut queue = known.unwrap_or_else(|| {
            let writer = self.context.new_writer();
            Queue {
                tracker: Tracker::new(progress.epoch, writer),
                is_busy: false,
                has_outdated_job: false,
                not_before: now,
            }
        });
        queue.tracker.observe(&progress, self.polled_at, now, &self.context.settings);
        let completeness = Completeness { epoch: progress.epoch, lacks_after: queue.tracker.current_at };
        self.context.archiver.state.lock().observed.insert(id, Some(completeness));
        if queue.tracker.due.is_none_or(|due| due > now) {
            self.uploads.clear_failures(id);
        }
        self.insert(id, queue);
    }

    async fn finish(&mut self, job: Job<H>, not_before: WallTime) {
        self.update(job.queue, |queue| {
            if queue.tracker.leadership.writer == job.started_by {
                queue.tracker.leadership = job.leadership;
                if std::mem::take(&mut queue.has_outdated_job) {
                    queue.tracker.reset_times();
                }
                queue.is_busy = false;
                queue.not_before = queue.not_before.max(not_before);
            }
        });
        let progress = self.context.host.progress(job.queue).await;
        self.observe(job.queue, progress);
    }

    fn start_jobs(&mut self) {
        let now = self.context.host.now();
        // Sweeps start first, because an overloaded queue always has an upload due.
        while let Some(id) = self.sweeps.next(now, MAX_SWEEPS)
            && self.context.may_delete()
            && let Some(mut job) = self.claim(id)
        {
            self.sweeps.running.spawn(warren_tasks::inherited(async move {
                let result = job.sweep().await;
                Outcome { job, result }
            }));
        }
        while let Some(id) = self.uploads.next(now, MAX_UPLOADS)
            && self.context.may_write()
            && let Some(mut job) = self.claim(id)
        {
            let flush_due = self.queues.get(&id).and_then(|queue| queue.tracker.flush_due(&self.context.settings));
            self.uploads.running.spawn(warren_tasks::inherited(async move {
                let result = job.upload(flush_due.is_some_and(|due| due <= now)).await;
                Outcome { job, result }
            }));
        }
    }

    fn claim(&mut self, id: QueueId) -> Option<Job<H>> {
        self.update(id, |queue| queue.is_busy = true);
        let leadership = self.queues.get(&id)?.tracker.leadership;
        Some(Job { context: Arc::clone(&self.context), queue: id, started_by: leadership.writer, leadership })
    }

    fn update(&mut self, id: QueueId, change: impl FnOnce(&mut Queue)) {
        if let Some(mut queue) = self.remove(id) {
            change(&mut queue);
            self.insert(id, queue);
        }
    }

    fn insert(&mut self, id: QueueId, queue: Queue) {
        for (index, time) in self.indexes(&queue) {
            index.insert(TimedQueue { time, queue: id });
        }
        if let Some(bytes) = queue.tracker.unarchived_bytes {
            self.archived_queues += 1;
            self.unarchived_bytes += bytes;
        }
        self.queues.insert(id, queue);
    }

    fn remove(&mut self, id: QueueId) -> Option<Queue> {
        let queue = self.queues.remove(&id)?;
        for (index, time) in self.indexes(&queue) {
            index.remove(&TimedQueue { time, queue: id });
        }
        if let Some(bytes) = queue.tracker.unarchived_bytes {
            self.archived_queues -= 1;
            self.unarchived_bytes -= bytes;
        }
        Some(queue)
    }

    /// The indexes that list a queue, each with the queue's time in it.
    fn indexes(&mut self, queue: &Queue) -> impl Iterator<Item = (&mut ByTime, WallTime)> {
        let tracker = &queue.tracker;
        let upload_at = if queue.is_busy { None } else { tracker.due.map(|due| due.max(queue.not_before)) };
        let sweep_at = if queue.is_busy { None } else { tracker.leadership.sweep_at };
        let indexes = [
            (&mut self.uploads.due, upload_at),
            (&mut self.sweeps.due, sweep_at),
            (&mut self.behind, tracker.current_at),
        ];
        indexes.into_iter().filter_map(|(index, time)| Some((index, time?)))
    }
}
