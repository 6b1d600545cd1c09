//! The commit thread: it commits all pending writes together, reports completions in
//! order, and reports none after a failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_replication::step::Write;
use warren_store::{Done, GroupCommit, LogStore, MemoryStore, STAGED_BYTES, StoreError, StoredQueue, Submission};
use warren_types::{Index, QueueId};

const DEADLINE: Duration = Duration::from_secs(60);

/// A store that waits for a permit before each sync, and records the sizes of commits.
struct Gated {
    inner: MemoryStore,
    permits: Mutex<Receiver<()>>,
    stage_permits: Mutex<Option<Receiver<()>>>,
    sizes: Mutex<Vec<usize>>,
    syncs: AtomicU64,
}

impl Gated {
    fn new() -> (Arc<Self>, Sender<()>) {
        let (sender, receiver) = channel();
        let inner = MemoryStore::new();
        let permits = Mutex::new(receiver);
        (
            Arc::new(Self {
                inner,
                permits,
                stage_permits: Mutex::default(),
                sizes: Mutex::default(),
                syncs: AtomicU64::new(0),
            }),
            sender,
        )
    }
}

impl LogStore for Gated {
    fn write(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
        self.sizes.lock().push(batch.len());
        self.inner.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.permits.lock().recv_timeout(DEADLINE).expect("a permit");
        self.inner.sync()?;
        self.syncs.fetch_add(1, Relaxed);
        Ok(())
    }

    fn stage(&self, _: &Bytes) -> Result<(), StoreError> {
        self.stage_permits.lock().as_ref().expect("a gate").recv_timeout(DEADLINE).expect("a permit");
        Ok(())
    }

    fn read(&self, queue: QueueId, first: Index, max_bytes: usize) -> Result<Vec<Bytes>, StoreError> {
        self.inner.read(queue, first, max_bytes)
    }

    fn recover(&self) -> Result<Vec<StoredQueue>, StoreError> {
        self.inner.recover()
    }

    fn entries(
        &self,
        queue: QueueId,
        from: Index,
        visit: &mut dyn FnMut(Index, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.inner.entries(queue, from, visit)
    }
}

fn submission(shard: usize, ticket: u64) -> Submission {
    let entries = vec![Bytes::from_static(b"x")];
    let write = Write::Append { first: Index(ticket), entries };
    let writes = vec![(QueueId(shard as u64), Some(write))];
    Submission { shard, ticket, writes, to_store: false, to_disk: true }
}

#[test]
fn pending_submissions_share_a_commit_and_each_shard_gets_its_last_ticket() {
    let (store, permits) = Gated::new();
    let (done, durable) = channel();
    let commit = GroupCommit::start(
        store.clone(),
        move |shard, ticket, _| done.send((shard, ticket)).unwrap(),
        |error| panic!("{error}"),
    )
    .unwrap();

    commit.submit(submission(1, 1));
    // While the first commit runs, everything that follows waits for the next one.
    let started = std::time::Instant::now();
    while commit.stats().running.is_none() {
        assert!(started.elapsed() < DEADLINE, "the first commit began");
        std::thread::yield_now();
    }
    for ticket in 2..=50 {
        commit.submit(submission(1, ticket));
        commit.submit(submission(2, ticket - 1));
    }
    permits.send(()).unwrap();
    assert_eq!(durable.recv_timeout(DEADLINE).unwrap(), (1, Done::Synced(1)));
    permits.send(()).unwrap();
    assert_eq!(durable.recv_timeout(DEADLINE).unwrap(), (1, Done::Synced(50)));
    assert_eq!(durable.recv_timeout(DEADLINE).unwrap(), (2, Done::Synced(49)));
    assert_eq!(*store.sizes.lock(), [1, 98]);

    let stats = commit.stats();
    assert_eq!((stats.commits, stats.submissions, stats.bytes), (2, 99, 99));
    assert!(stats.longest >= stats.last && stats.running.is_none());
}

/// §5.7: a submission that waits only for the store neither waits for the disk nor delays other submissions. It still
/// reaches the disk.
#[test]
fn a_submission_that_waits_only_for_the_store_completes_before_the_sync() {
    let (store, permits) = Gated::new();
    let (done, completions) = channel();
    let commit = GroupCommit::start(
        store.clone(),
        move |shard, reached, _| done.send((shard, reached)).unwrap(),
        |error| panic!("{error}"),
    )
    .unwrap();
    let received = |shard, ticket| Submission { to_store: true, to_disk: false, ..submission(shard, ticket) };
    for ticket in 1..=3 {
        commit.submit(received(1, ticket));
        assert_eq!(completions.recv_timeout(DEADLINE).unwrap(), (1, Done::Written(ticket)));
    }
    // One turn may wait for both.
    commit.submit(Submission { to_store: true, ..submission(2, 1) });
    assert_eq!(completions.recv_timeout(DEADLINE).unwrap(), (2, Done::Written(1)));
    // It does not wait for a sync that other submissions wait for, either.
    commit.submit(submission(2, 2));
    commit.submit(received(1, 4));
    assert_eq!(completions.recv_timeout(DEADLINE).unwrap(), (1, Done::Written(4)));
    assert!(completions.try_recv().is_err());
    permits.send(()).unwrap();
    assert_eq!(completions.recv_timeout(DEADLINE).unwrap(), (2, Done::Synced(1)));
    permits.send(()).unwrap();
    assert_eq!(completions.recv_timeout(DEADLINE).unwrap(), (2, Done::Synced(2)));

    commit.submit(received(1, 5));
    assert_eq!(completions.recv_timeout(DEADLINE).unwrap(), (1, Done::Written(5)));
    // Without further writes, the data is synced once, after a delay.
    let began = std::time::Instant::now();
    permits.send(()).unwrap();
    while store.syncs.load(Relaxed) < 3 {
        assert!(began.elapsed() < DEADLINE, "the third sync");
        std::thread::sleep(Duration::from_millis(5));
    }
    store.inner.crash(0).unwrap();
    assert_eq!(store.inner.recover().unwrap()[0].log, (Index(1), Index(6)));
}

#[test]
fn dropping_the_handle_commits_pending_submissions() {
    let store = Arc::new(MemoryStore::new());
    let commit = GroupCommit::start(store.clone(), |_, _, _| {}, |error| panic!("{error}")).unwrap();
    for ticket in 1..=100 {
        commit.submit(submission(3, ticket));
    }
    drop(commit);
    assert_eq!(store.recover().unwrap()[0].log, (Index(1), Index(101)));
}

#[test]
fn nothing_is_reported_as_durable_after_a_failed_commit() {
    let (done, durable) = channel();
    let (fail, failed) = channel();
    let commit = GroupCommit::start(
        Arc::new(MemoryStore::new()),
        move |shard, ticket, _| done.send((shard, ticket)).unwrap(),
        move |error| fail.send(error.to_string()).unwrap(),
    )
    .unwrap();
    commit.submit(submission(1, 1));
    assert_eq!(durable.recv_timeout(DEADLINE).unwrap(), (1, Done::Synced(1)));
    commit.submit(submission(1, 3));
    assert!(failed.recv_timeout(DEADLINE).unwrap().contains("entry 2 is missing"));
    commit.submit(submission(1, 2));
    assert!(durable.recv_timeout(DEADLINE).is_err(), "the thread has ended");
}

#[test]
fn a_very_large_entry_delays_only_its_own_queue() {
    let (store, permits) = Gated::new();
    (0..20).for_each(|_| permits.send(()).unwrap());
    let (stage, staged) = channel();
    *store.stage_permits.lock() = Some(staged);
    let (done, completions) = channel();
    let report = move |_, reached, except: &[QueueId]| done.send((reached, except.to_vec())).unwrap();
    let commit = GroupCommit::start(store.clone(), report, |error| panic!("{error}")).unwrap();
    let submit = |ticket, queue, index, bytes| {
        let write = Write::Append { first: Index(index), entries: vec![vec![0; bytes].into()] };
        commit.submit(Submission { writes: vec![(QueueId(queue), Some(write))], ..submission(0, ticket) });
        completions.recv_timeout(DEADLINE).unwrap()
    };
    let lengths = || [1, 2].map(|queue| store.read(QueueId(queue), Index(1), usize::MAX).unwrap().len());

    assert_eq!(submit(1, 1, 1, STAGED_BYTES), (Done::Synced(1), vec![QueueId(1)]));
    assert_eq!(submit(2, 1, 2, 1), (Done::Synced(2), vec![QueueId(1)]));
    assert_eq!(submit(3, 1, 3, STAGED_BYTES), (Done::Synced(3), vec![QueueId(1)]));
    assert_eq!(submit(4, 2, 1, 1), (Done::Synced(4), vec![QueueId(1)]));
    assert_eq!(lengths(), [0, 1]);
    stage.send(()).unwrap();
    assert_eq!(completions.recv_timeout(DEADLINE).unwrap(), (Done::Synced(4), vec![QueueId(1)]));
    assert_eq!(lengths(), [2, 1]);
    stage.send(()).unwrap();
    assert_eq!(completions.recv_timeout(DEADLINE).unwrap(), (Done::Synced(4), vec![]));
    assert_eq!(lengths(), [3, 1]);
}
