//! Group commit: one thread per node writes to the disk. It commits together all writes that the shards have submitted
//! during the previous sync, and reports each shard's progress. The number of fsyncs therefore depends on the speed of
//! the disk, not on the number of queues or messages.
//!
//! Writes that count as soon as the store has accepted them (§5.7) neither wait for a sync nor trigger one. They reach
//! the disk with the next sync, or after [`MAX_SYNC_DELAY`]. While there are such writes, a second thread performs the
//! syncs, so that the commit thread can keep writing.
//!
//! A third thread stages very large entries. Only their own queues wait for it.

mod deferred;
mod gauges;
mod worker;

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use warren_replication::step::Write;
use warren_types::QueueId;

use crate::error::StoreError;
use crate::{LogStore, weight};
use deferred::DeferredWrites;
use gauges::Gauges;
pub use gauges::{COMMIT_BOUNDS, CommitStats};
use worker::Worker;

/// A commit takes no more submissions once it holds this many bytes of entries, so that its write
/// batch stays small compared to the memtables.
const COMMIT_BYTES: usize = 16 << 20;

/// The maximum time for which written data stays unsynced. Also the time for which the sync thread stays in use after
/// the last submission that waited for the store.
const MAX_SYNC_DELAY: Duration = Duration::from_secs(1);

/// The writes of one turn of one shard.
#[derive(Debug)]
pub struct Submission {
    /// The shard's number, which is returned with the completion.
    pub shard: usize,
    /// The turn's ticket. The tickets of a shard ascend.
    pub ticket: u64,
    /// The writes, in order.
    pub writes: Vec<(QueueId, Option<Write>)>,
    /// Whether the shard waits until the store has the writes.
    pub to_store: bool,
    /// Whether the shard waits until the writes are on disk.
    pub to_disk: bool,
}

/// A message to the commit thread.
enum Work {
    Write(Submission),
    /// The sync thread has synced all writes that preceded its request.
    Synced(Result<(), StoreError>),
    /// The entries of this queue's first deferred write are staged.
    Staged(QueueId, Result<(), StoreError>),
    /// The last handle was dropped.
    Stop,
}

/// The progress of a shard's submissions, up to and including a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Done {
    /// The store has accepted the writes. Sent only to shards that wait for this.
    Written(u64),
    /// The writes are on disk. Sent only to shards that wait for this.
    Synced(u64),
}

/// A handle to the commit thread. When the last handle is dropped, the thread commits all submitted writes and exits.
#[derive(Clone)]
pub struct GroupCommit {
    inner: Arc<Inner>,
}

struct Inner {
    work: Sender<Work>,
    gauges: Arc<Gauges>,
    thread: Option<JoinHandle<()>>,
}

impl GroupCommit {
    /// Starts the thread. After each commit it calls `done(shard, progress, except)` for every shard that waits for
    /// that commit. The progress does not apply to the queues in `except`; a later call reports theirs.
    ///
    /// After a failed commit, the thread calls `failed` once and exits. `failed` must terminate the process, because
    /// the contents of the disk are unknown (§1, durable index).
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(
        store: Arc<dyn LogStore>,
        done: impl FnMut(usize, Done, &[QueueId]) + Send + 'static,
        failed: impl FnOnce(StoreError) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (work, receiver) = channel();
        let gauges = Arc::new(Gauges::new());
        let to_sync = Arc::clone(&store);
        let to_stage = Arc::clone(&store);
        let stage = move |(queue, entries): (QueueId, Vec<Bytes>)| {
            Work::Staged(queue, entries.iter().try_for_each(|entry| to_stage.stage(entry)))
        };
        let mut writer = Writer {
            store,
            syncer: Worker::start("group-sync", work.clone(), move |()| Work::Synced(to_sync.sync()))?,
            stager: Worker::start("group-stage", work.clone(), stage)?,
            gauges: gauges.clone(),
            done,
            queued: Queued::default(),
            deferred: DeferredWrites::default(),
            renotify_store: Waiters::default(),
            renotify_disk: Waiters::default(),
            unsynced: None,
            sync_in_flight: None,
        };
        let thread = warren_tasks::spawn_thread("group-commit", move || {
            if let Err(error) = writer.run(&receiver) {
                failed(error);
            }
        })?;
        Ok(Self { inner: Arc::new(Inner { work, gauges, thread: Some(thread) }) })
    }

    /// Submits the writes of a turn without blocking. The queued bytes are bounded by the budgets of the connections
    /// and peers that they came from.
    pub fn submit(&self, submission: Submission) {
        // Sending fails only after a failed commit, which terminates the process.
        let _ = self.inner.work.send(Work::Write(submission));
    }

    /// A snapshot of the metrics.
    #[must_use]
    pub fn stats(&self) -> CommitStats {
        self.inner.gauges.read()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // The thread may have exited after a failed commit.
        let _ = self.work.send(Work::Stop);
        if let Some(thread) = self.thread.take() {
            // The last handle may be dropped in a completion callback, on the commit thread, which cannot join itself.
            if thread.thread().id() != std::thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

/// Submissions that are not written yet, and the shards that wait for them or for a sync that has
/// not begun.
#[derive(Default)]
struct Queued {
    batch: Vec<(QueueId, Option<Write>)>,
    bytes: usize,
    submissions: u64,
    to_store: Waiters,
    to_disk: Waiters,
}

/// The state of the commit thread.
struct Writer<F> {
    store: Arc<dyn LogStore>,
    syncer: Worker<()>,
    stager: Worker<(QueueId, Vec<Bytes>)>,
    gauges: Arc<Gauges>,
    done: F,
    queued: Queued,
    deferred: DeferredWrites,
    /// The shards that need another notification when deferred writes are released.
    renotify_store: Waiters,
    renotify_disk: Waiters,
    /// The time of the oldest write for which no sync has started.
    unsynced: Option<Instant>,
    /// The sync in progress on the sync thread: its start time, the shards that wait for it, and the queues that it
    /// does not cover.
    sync_in_flight: Option<(Instant, Waiters, Vec<QueueId>)>,
}

impl<F: FnMut(usize, Done, &[QueueId])> Writer<F> {
    fn run(&mut self, work: &Receiver<Work>) -> Result<(), StoreError> {
        let mut lazy_until: Option<Instant> = None;
        let is_lazy = |until: Option<Instant>| until.is_some_and(|until| Instant::now() < until);
        loop {
            let idle = self.unsynced.filter(|_| self.sync_in_flight.is_none());
            let first = match idle {
                None => work.recv().map_err(RecvTimeoutError::from),
                Some(since) => work.recv_timeout(MAX_SYNC_DELAY.saturating_sub(since.elapsed())),
            };
            let mut next = first.ok();
            let overdue = next.is_none() && idle.is_some();
            while let Some(work_now) = next.take() {
                match work_now {
                    Work::Write(submission) => self.add(submission),
                    Work::Staged(queue, result) => result.map(|()| self.release(queue))?,
                    Work::Synced(result) => self.synced(result)?,
                    Work::Stop => return self.end(),
                }
                if self.queued.bytes < COMMIT_BYTES {
                    next = work.try_recv().ok();
                }
            }
            let Queued { batch, bytes, to_store, to_disk, .. } = &self.queued;
            if !to_store.0.is_empty() {
                lazy_until = Some(Instant::now() + MAX_SYNC_DELAY);
            }
            if !is_lazy(lazy_until) && self.sync_in_flight.is_none() && !to_disk.0.is_empty() {
                self.commit()?;
                continue;
            }
            // During a background sync, writes that wait only for the disk accumulate, and are then written as one
            // batch.
            let waits = self.sync_in_flight.is_some() && to_store.0.is_empty() && *bytes < COMMIT_BYTES;
            if !batch.is_empty() && !waits {
                self.write()?;
            }
            if self.sync_in_flight.is_none() && (overdue || !self.queued.to_disk.0.is_empty()) {
                self.request_sync();
            }
        }
    }

    fn add(&mut self, submission: Submission) {
        let Submission { shard, ticket, mut writes, to_store, to_disk } = submission;
        self.deferred.take_from(&mut writes, |queue, entries| self.stager.submit((queue, entries)));
        let is_deferring = !self.deferred.queues().is_empty();
        for (waits, waiting, renotify) in [
            (to_store, &mut self.queued.to_store, &mut self.renotify_store),
            (to_disk, &mut self.queued.to_disk, &mut self.renotify_disk),
        ] {
            if waits {
                waiting.add(shard, ticket);
                if is_deferring {
                    renotify.add(shard, ticket);
                }
            }
        }
        self.queued.submissions += 1;
        self.queued.extend(writes);
    }

    /// Queues the deferred writes of a queue whose entry has been staged.
    fn release(&mut self, queue: QueueId) {
        self.queued.extend(self.deferred.release(queue));
        let is_deferring = !self.deferred.queues().is_empty();
        for (waiting, renotify) in
            [(&mut self.queued.to_store, &mut self.renotify_store), (&mut self.queued.to_disk, &mut self.renotify_disk)]
        {
            renotify.0.iter().for_each(|(shard, ticket)| waiting.add(*shard, *ticket));
            renotify.0.retain(|_| is_deferring);
        }
    }

    /// Writes and syncs everything on this thread.
    fn commit(&mut self) -> Result<(), StoreError> {
        let began = self.gauges.begin();
        self.flush()?;
        self.gauges.end(began);
        self.queued.written(&self.gauges);
        let deferred = self.deferred.queues();
        self.queued.to_disk.notify(|shard, ticket| (self.done)(shard, Done::Synced(ticket), &deferred));
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.unsynced = None;
        match self.queued.batch.as_slice() {
            // All writes were made during the previous sync.
            [] => self.store.sync(),
            batch => self.store.commit(batch),
        }
    }

    fn write(&mut self) -> Result<(), StoreError> {
        self.store.write(&self.queued.batch)?;
        self.unsynced.get_or_insert_with(Instant::now);
        self.queued.written(&self.gauges);
        let deferred = self.deferred.queues();
        self.queued.to_store.notify(|shard, ticket| (self.done)(shard, Done::Written(ticket), &deferred));
        Ok(())
    }

    /// Asks the sync thread to sync all writes so far.
    fn request_sync(&mut self) {
        self.unsynced = None;
        self.sync_in_flight =
            Some((self.gauges.begin(), std::mem::take(&mut self.queued.to_disk), self.deferred.queues()));
        self.syncer.submit(());
    }

    fn synced(&mut self, result: Result<(), StoreError>) -> Result<(), StoreError> {
        result?;
        if let Some((began, mut waiting, deferred)) = self.sync_in_flight.take() {
            self.gauges.end(began);
            waiting.notify(|shard, ticket| (self.done)(shard, Done::Synced(ticket), &deferred));
        }
        Ok(())
    }

    /// Commits the remaining writes at shutdown, without reporting completions.
    fn end(&mut self) -> Result<(), StoreError> {
        self.queued.batch.extend(self.deferred.release_all());
        let all = self.queued.batch.is_empty() && self.unsynced.is_none() && self.sync_in_flight.is_none();
        if all { Ok(()) } else { self.flush() }
    }
}

impl Queued {
    fn extend(&mut self, mut writes: Vec<(QueueId, Option<Write>)>) {
        self.bytes += weight(&writes);
        self.batch.append(&mut writes);
    }

    fn written(&mut self, gauges: &Gauges) {
        self.batch.clear();
        gauges.count(std::mem::take(&mut self.submissions), std::mem::take(&mut self.bytes));
    }
}

/// Waiting shards, each with its latest ticket.
#[derive(Default)]
struct Waiters(Vec<(usize, u64)>);

impl Waiters {
    fn add(&mut self, shard: usize, ticket: u64) {
        match self.0.iter_mut().find(|(known, _)| *known == shard) {
            Some((_, latest)) => *latest = ticket.max(*latest),
            None => self.0.push((shard, ticket)),
        }
    }

    fn notify(&mut self, mut done: impl FnMut(usize, u64)) {
        self.0.drain(..).for_each(|(shard, ticket)| done(shard, ticket));
    }
}
