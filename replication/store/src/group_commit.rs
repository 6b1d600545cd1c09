//! The thread that writes to the disk, one per node. It takes all writes that the shards have
//! submitted while it was syncing, commits them together, and tells each shard how far its
//! submissions have got. So the number of fsyncs depends on the disk's speed, not on the number of
//! queues or messages.
//!
//! Writes that count as soon as the store has them (§5.7) neither wait for a sync nor cause one.
//! They reach the disk with the next sync, or after [`LATEST_SYNC`]. While there are such writes, a
//! second thread does the syncs, so that this one can continue writing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use warren_replication::step::Write;
use warren_replication::types::QueueId;

use crate::LogStore;
use crate::error::StoreError;

/// A commit takes no more submissions once it holds this many bytes of entries, so that its write
/// batch stays small compared to the memtables.
const COMMIT_BYTES: usize = 16 << 20;

/// Commits are counted by how long they took. These are the upper bounds of the classes, in
/// microseconds; one more class is for longer commits.
pub const COMMIT_BOUNDS: [u64; 14] =
    [100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000];

/// How long written data may stay unsynced. Also, how long the second thread stays in use after the
/// last submission that waited for the store.
const LATEST_SYNC: Duration = Duration::from_secs(1);

/// How much a new measurement moves the average: 1/8.
const EWMA_SHIFT: u32 = 3;

/// The writes of one turn of one shard.
#[derive(Debug)]
pub struct Submission {
    /// The shard's number, which the completion repeats.
    pub shard: usize,
    /// The turn's ticket. The tickets of a shard ascend.
    pub ticket: u64,
    /// What to write, in order.
    pub writes: Vec<(QueueId, Option<Write>)>,
    /// Whether the shard waits until the store has the writes.
    pub to_store: bool,
    /// Whether the shard waits until the writes are on disk.
    pub to_disk: bool,
}

/// Messages to the thread that writes.
enum Work {
    Write(Submission),
    /// The other thread has synced everything that was written before it was asked to.
    Synced(Result<(), StoreError>),
    /// There will be no more work.
    End,
}

/// How far a shard's submissions have got: this holds for all up to the ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Done {
    /// The store has them. Sent to shards that wait for this.
    Written(u64),
    /// They are on disk. Sent to shards that wait for this.
    Synced(u64),
}

/// Measurements of the commit thread. Times are in microseconds. Whatever ends with a sync counts
/// as a commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitStats {
    /// Number of commits.
    pub commits: u64,
    /// Number of submissions written.
    pub submissions: u64,
    /// Bytes of entries written.
    pub bytes: u64,
    /// How long the last commit took.
    pub last: u64,
    /// The average of about the last eight commits.
    pub average: u64,
    /// How long the longest commit took.
    pub longest: u64,
    /// How long all commits took together.
    pub total: u64,
    /// Commits by how long they took: one count for each of [`COMMIT_BOUNDS`], and a last one for longer
    /// commits.
    pub by_time: [u64; COMMIT_BOUNDS.len() + 1],
    /// How long the present commit has been running; `None` if there is none. Keeps growing while the disk
    /// stalls.
    pub running: Option<u64>,
}

/// A handle on the commit thread. When the last one is dropped, the thread commits what was
/// submitted and ends.
#[derive(Clone)]
pub struct GroupCommit {
    inner: Arc<Inner>,
}

struct Inner {
    work: Sender<Work>,
    gauges: Arc<Gauges>,
    thread: Option<JoinHandle<()>>,
}

struct Gauges {
    commits: AtomicU64,
    submissions: AtomicU64,
    bytes: AtomicU64,
    last: AtomicU64,
    average: AtomicU64,
    longest: AtomicU64,
    total: AtomicU64,
    by_time: [AtomicU64; COMMIT_BOUNDS.len() + 1],
    /// When the present commit began, in microseconds since `origin`, plus one; 0 if there is none.
    began: AtomicU64,
    origin: Instant,
}

impl GroupCommit {
    /// Starts the thread. After each commit it calls `done(shard, …)` for every shard that took part in it
    /// and waits.
    ///
    /// After a failed commit it calls `failed` once and ends. `failed` must end
    /// the process: what is on disk is unknown (§1, durable index).
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(
        store: Arc<dyn LogStore>,
        done: impl FnMut(usize, Done) + Send + 'static,
        failed: impl FnOnce(StoreError) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (work, receiver) = channel();
        let gauges = Arc::new(Gauges::new());
        let (orders, ordered) = channel();
        let syncer =
            Syncer { orders: Some(orders), thread: Some(sync_on_order(store.clone(), ordered, work.clone())?) };
        let queued = Queued::default();
        let mut writer = Writer { store, syncer, gauges: gauges.clone(), done, queued, unsynced: None, on_order: None };
        let thread = std::thread::Builder::new().name("group-commit".to_owned()).spawn(move || {
            if let Err(error) = writer.run(&receiver) {
                failed(error);
            }
        })?;
        Ok(Self { inner: Arc::new(Inner { work, gauges, thread: Some(thread) }) })
    }

    /// Submits the writes of a turn. Never blocks. The bytes that can wait here are bounded by the budgets
    /// of the connections and peers that they came from.
    pub fn submit(&self, submission: Submission) {
        // The thread has ended only if a commit failed, and that ends the process.
        let _ = self.inner.work.send(Work::Write(submission));
    }

    /// The measurements so far.
    #[must_use]
    pub fn stats(&self) -> CommitStats {
        self.inner.gauges.read()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // The thread may have ended after a failed commit.
        let _ = self.work.send(Work::End);
        if let Some(thread) = self.thread.take() {
            // The last handle may be dropped in a completion, so on the commit thread, which cannot join
            // itself.
            if thread.thread().id() != std::thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

/// The thread that syncs when it is asked to.
struct Syncer {
    orders: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

fn sync_on_order(
    store: Arc<dyn LogStore>,
    orders: Receiver<()>,
    done: Sender<Work>,
) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("group-sync".to_owned()).spawn(move || {
        // This ends when the other thread does.
        while orders.recv().is_ok() && done.send(Work::Synced(store.sync())).is_ok() {}
    })
}

impl Drop for Syncer {
    fn drop(&mut self) {
        self.orders = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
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
    to_store: Waiting,
    to_disk: Waiting,
}

/// The thread that writes.
struct Writer<F> {
    store: Arc<dyn LogStore>,
    syncer: Syncer,
    gauges: Arc<Gauges>,
    done: F,
    queued: Queued,
    /// Since when there is written data for which no sync has begun.
    unsynced: Option<Instant>,
    /// The sync that the other thread is doing: when it began, and who waits for it.
    on_order: Option<(Instant, Waiting)>,
}

impl<F: FnMut(usize, Done)> Writer<F> {
    fn run(&mut self, work: &Receiver<Work>) -> Result<(), StoreError> {
        let mut lazy_until: Option<Instant> = None;
        let is_lazy = |until: Option<Instant>| until.is_some_and(|until| Instant::now() < until);
        loop {
            let idle = self.unsynced.filter(|_| self.on_order.is_none());
            let first = match idle {
                None => work.recv().map_err(RecvTimeoutError::from),
                Some(since) => work.recv_timeout(LATEST_SYNC.saturating_sub(since.elapsed())),
            };
            let mut next = first.ok();
            let overdue = next.is_none() && idle.is_some();
            while let Some(work_now) = next.take() {
                match work_now {
                    Work::Write(submission) => self.queued.add(submission),
                    Work::Synced(result) => self.synced(result)?,
                    Work::End => return self.end(),
                }
                if self.queued.bytes < COMMIT_BYTES {
                    next = work.try_recv().ok();
                }
            }
            let Queued { batch, bytes, to_store, to_disk, .. } = &self.queued;
            if !to_store.0.is_empty() {
                lazy_until = Some(Instant::now() + LATEST_SYNC);
            }
            if !is_lazy(lazy_until) && self.on_order.is_none() && !to_disk.0.is_empty() {
                self.commit()?;
                continue;
            }
            // While the other thread syncs, writes that wait only for the disk are collected, and then
            // written all at once.
            let waits = self.on_order.is_some() && to_store.0.is_empty() && *bytes < COMMIT_BYTES;
            if !batch.is_empty() && !waits {
                self.write()?;
            }
            if self.on_order.is_none() && (overdue || !self.queued.to_disk.0.is_empty()) {
                self.order();
            }
        }
    }

    /// Writes and syncs everything on this thread.
    fn commit(&mut self) -> Result<(), StoreError> {
        let began = self.gauges.begin();
        self.put_on_disk()?;
        self.gauges.end(began);
        self.gauges.count(&mut self.queued);
        self.queued.to_disk.tell(|shard, ticket| (self.done)(shard, Done::Synced(ticket)));
        Ok(())
    }

    fn put_on_disk(&mut self) -> Result<(), StoreError> {
        self.unsynced = None;
        match self.queued.batch.as_slice() {
            // It was all written while the disk was busy.
            [] => self.store.sync(),
            batch => self.store.commit(batch),
        }
    }

    fn write(&mut self) -> Result<(), StoreError> {
        self.store.write(&self.queued.batch)?;
        self.unsynced.get_or_insert_with(Instant::now);
        self.gauges.count(&mut self.queued);
        self.queued.to_store.tell(|shard, ticket| (self.done)(shard, Done::Written(ticket)));
        Ok(())
    }

    /// Asks the other thread to sync everything that is written.
    fn order(&mut self) {
        self.unsynced = None;
        self.on_order = Some((self.gauges.begin(), std::mem::take(&mut self.queued.to_disk)));
        if let Some(orders) = &self.syncer.orders {
            // The other thread listens for as long as this one runs.
            let _ = orders.send(());
        }
    }

    fn synced(&mut self, result: Result<(), StoreError>) -> Result<(), StoreError> {
        result?;
        if let Some((began, mut waiting)) = self.on_order.take() {
            self.gauges.end(began);
            waiting.tell(|shard, ticket| (self.done)(shard, Done::Synced(ticket)));
        }
        Ok(())
    }

    /// Nobody waits for an answer any more, but everything still has to reach the disk.
    fn end(&mut self) -> Result<(), StoreError> {
        let all = self.queued.batch.is_empty() && self.unsynced.is_none() && self.on_order.is_none();
        if all { Ok(()) } else { self.put_on_disk() }
    }
}

impl Queued {
    fn add(&mut self, mut submission: Submission) {
        self.submissions += 1;
        self.bytes += weight(&submission.writes);
        self.batch.append(&mut submission.writes);
        self.to_store.add(submission.to_store, &submission);
        self.to_disk.add(submission.to_disk, &submission);
    }
}

/// Shards that wait, each with its latest ticket.
#[derive(Default)]
struct Waiting(Vec<(usize, u64)>);

impl Waiting {
    fn add(&mut self, waits: bool, submission: &Submission) {
        match self.0.iter_mut().find(|(shard, _)| *shard == submission.shard) {
            _ if !waits => {}
            Some((_, ticket)) => *ticket = submission.ticket,
            None => self.0.push((submission.shard, submission.ticket)),
        }
    }

    fn tell(&mut self, mut done: impl FnMut(usize, u64)) {
        self.0.drain(..).for_each(|(shard, ticket)| done(shard, ticket));
    }
}

/// The bytes of the entries and checkpoints in these writes.
pub(crate) fn weight(writes: &[(QueueId, Option<Write>)]) -> usize {
    let entries = writes.iter().map(|(_, write)| match write {
        Some(Write::Append { entries, .. }) => entries.iter().map(bytes::Bytes::len).sum(),
        Some(Write::Rewrite { entries, .. }) => entries.iter().map(|(_, entry)| entry.len()).sum(),
        Some(Write::Install { checkpoint, .. } | Write::Checkpoint { checkpoint, .. }) => checkpoint.len(),
        _ => 0,
    });
    entries.sum()
}

impl Gauges {
    fn new() -> Self {
        let zero = || AtomicU64::new(0);
        Self {
            commits: zero(),
            submissions: zero(),
            bytes: zero(),
            last: zero(),
            average: zero(),
            longest: zero(),
            total: zero(),
            by_time: Default::default(),
            began: zero(),
            origin: Instant::now(),
        }
    }

    fn begin(&self) -> Instant {
        let now = Instant::now();
        self.began.store(micros(now.duration_since(self.origin)) + 1, Relaxed);
        now
    }

    /// Counts what was queued, which is written.
    fn count(&self, queued: &mut Queued) {
        queued.batch.clear();
        self.submissions.fetch_add(std::mem::take(&mut queued.submissions), Relaxed);
        self.bytes.fetch_add(std::mem::take(&mut queued.bytes) as u64, Relaxed);
    }

    fn end(&self, began: Instant) {
        let took = micros(began.elapsed());
        let average = self.average.load(Relaxed);
        let average = if average == 0 { took } else { average - (average >> EWMA_SHIFT) + (took >> EWMA_SHIFT) };
        self.began.store(0, Relaxed);
        self.commits.fetch_add(1, Relaxed);
        self.last.store(took, Relaxed);
        self.average.store(average, Relaxed);
        self.longest.fetch_max(took, Relaxed);
        self.total.fetch_add(took, Relaxed);
        self.by_time[COMMIT_BOUNDS.partition_point(|bound| *bound < took)].fetch_add(1, Relaxed);
    }

    fn read(&self) -> CommitStats {
        let running = match self.began.load(Relaxed) {
            0 => None,
            began => Some((micros(self.origin.elapsed()) + 1).saturating_sub(began)),
        };
        CommitStats {
            commits: self.commits.load(Relaxed),
            submissions: self.submissions.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            last: self.last.load(Relaxed),
            average: self.average.load(Relaxed),
            longest: self.longest.load(Relaxed),
            total: self.total.load(Relaxed),
            by_time: std::array::from_fn(|place| self.by_time[place].load(Relaxed)),
            running,
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
