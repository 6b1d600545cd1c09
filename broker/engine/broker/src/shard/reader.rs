//! Reads log entries that are no longer in memory, for lagging mirrors and for consumers of long queues. Two threads
//! serve the whole node, so that a turn never waits for the disk and the number of concurrent reads is bounded. A third
//! thread performs the reads that are subject to the bandwidth limit of moves. Reads of the bucket use no thread.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use warren_memory::{Pool, Reservation};
use warren_replication::replica::StoredLog;
use warren_shard::step::{Input, Job, ReadRequest};
use warren_store::{LogStore, is_shortage};

use super::accounts::Unreported;
use super::fatal;
use super::mailbox::{Mail, Mailbox};
use super::read_queue::{Read, ReadQueue};
use super::throttle::Throttle;
use crate::storage::offloaded::{self, IndexRead, OffloadedError, OffloadedReader};

const THREADS: usize = 2;
/// The number of concurrent reads of the bucket, whose results may all exceed the room that they found.
const MAX_BUCKET_READS: usize = 16;
/// The retry delay after a read has failed because of a resource shortage.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a queue waits for the bucket before it reconsiders its read, which a purge may have made unnecessary.
const BUCKET_WAIT: Duration = Duration::from_secs(1);

/// Receives the shards' read requests.
#[derive(Clone)]
pub(super) struct Readers {
    store: Arc<dyn LogStore>,
    offloaded: OffloadedReader,
    queue: Arc<OpenQueue>,
    throttle: Arc<Throttle>,
    mailboxes: Arc<[Mailbox]>,
    bucket_reads: Arc<Semaphore>,
}

/// Closes the queue when the last handle is dropped.
struct OpenQueue(Arc<ReadQueue>);

impl Drop for OpenQueue {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The result of a read.
pub(super) struct Completed {
    pub(super) request: u64,
    pub(super) entries: Vec<Bytes>,
    /// Accounts for the entries until the end of their turn.
    pub(super) memory: Reservation,
    /// Set if they are for a mirror that is catching up.
    pub(super) catch_up: Option<Unreported>,
}

impl Completed {
    fn mail(read: &Read, entries: Vec<Bytes>, results: &Pool) -> Mail {
        let memory = results.charge(entries.iter().map(Bytes::len).sum());
        let catch_up = Unreported::of(read, &entries);
        Mail::Read(Box::new(Self { request: read.request.request, entries, memory, catch_up }))
    }
}

impl Readers {
    /// Starts the threads. Each result is charged to `results`, and goes to the mailbox of the requesting shard. The
    /// threads exit when the last handle is dropped.
    pub(super) fn start(
        store: Arc<dyn LogStore>,
        offloaded: OffloadedReader,
        mailboxes: Vec<Mailbox>,
        throttle: Arc<Throttle>,
        results: Pool,
    ) -> std::io::Result<Self> {
        let queue = Arc::new(OpenQueue(Arc::new(ReadQueue::new(results))));
        for number in 0..=THREADS {
            let thread = ReaderThread {
                store: Arc::clone(&store),
                queue: Arc::clone(&queue.0),
                throttle: Arc::clone(&throttle),
                mailboxes: mailboxes.clone(),
                is_throttled: number == THREADS,
            };
            warren_tasks::spawn_thread("log-reader", move || thread.run())?;
        }
        let bucket_reads = Arc::new(Semaphore::new(MAX_BUCKET_READS));
        Ok(Self { store, offloaded, queue, throttle, mailboxes: mailboxes.into(), bucket_reads })
    }

    /// Makes the store keep new entries in the page cache.
    pub(super) fn expect_reads(&self) {
        self.store.expect_reads();
    }

    /// Runs a shard's job on the entries of an earlier read. It gets another thread, so that it delays no reads.
    pub(super) fn run(&self, shard: usize, Job { request, work }: Job) {
        let mailbox = self.mailboxes[shard].clone();
        tokio::spawn(warren_tasks::inherited(async move {
            crate::process::heavy::run(work).await;
            mailbox.put(Mail::Input(Input::Read { request, entries: Vec::new() }));
        }));
    }

    /// Serves a shard's read from the bucket. The shard may repeat a failed read immediately, so that answer is delayed.
    pub(super) fn read_offloaded(&self, read: Read, log: StoredLog) {
        let ReadRequest { queue, first, max_bytes, .. } = read.request;
        let reader = self.offloaded.clone();
        let mailbox = self.mailboxes[read.shard].clone();
        let results = self.queue.0.results.clone();
        let bucket_reads = Arc::clone(&self.bucket_reads);
        tokio::spawn(warren_tasks::inherited(async move {
            let admission = async {
                let permit = bucket_reads.acquire().await;
                for pool in read.outlet.iter().chain([&results]) {
                    pool.room().await;
                }
                permit
            };
            let found = match tokio::time::timeout(BUCKET_WAIT, admission).await {
                Ok(_permit) => match read.request.index.clone().zip(read.request.run) {
                    Some((request, run)) => {
                        reader.read_indexes(IndexRead { queue, log, run, first, request }, BUCKET_WAIT).await
                    }
                    None => reader.read(queue, &log, first, max_bytes, BUCKET_WAIT).await,
                },
                Err(_) => Err(OffloadedError::Slow),
            };
            if let Some(error) = found.as_ref().err().filter(|error| **error != OffloadedError::Slow) {
                let log = mailbox.inspect(move |shard| shard.stored_log(queue)).await.unwrap_or_default();
                reader.report(queue, &log, error);
                tokio::time::sleep(offloaded::RETRY_DELAY).await;
            }
            mailbox.put(Completed::mail(&read, found.unwrap_or_default(), &results));
        }));
    }

    /// Serves a shard's read from the store.
    pub(super) fn read(&self, read: Read) {
        if let Some(read) = self.throttle.admit(read) {
            self.queue.0.push(read);
        }
    }
}

struct ReaderThread {
    store: Arc<dyn LogStore>,
    queue: Arc<ReadQueue>,
    throttle: Arc<Throttle>,
    mailboxes: Vec<Mailbox>,
    /// Whether it serves the throttle instead of the queue.
    is_throttled: bool,
}

impl ReaderThread {
    fn run(self) {
        while let Some(next) = self.next() {
            let entries = read(&*self.store, &next.request);
            self.throttle.charge(&next.request, entries.iter().map(Bytes::len).sum());
            self.mailboxes[next.shard].put(Completed::mail(&next, entries, &self.queue.results));
        }
        self.throttle.close();
    }

    fn next(&self) -> Option<Read> {
        if self.is_throttled {
            self.throttle.next().inspect(|read| self.queue.wait_for_room(read))
        } else {
            self.queue.next()
        }
    }
}

fn read(store: &dyn LogStore, request: &ReadRequest) -> Vec<Bytes> {
    loop {
        match store.read(request.queue, request.first, request.max_bytes) {
            Ok(entries) => return entries,
            Err(error) if is_shortage(&error) => {
                tracing::warn!(%error, queue = request.queue.0, "a read of the log is delayed");
                std::thread::sleep(RETRY_DELAY);
            }
            // The store returns damaged entries as empty ones (§5.4), so this is a fault of the store itself.
            Err(error) => fatal("a read of the log failed", &error),
        }
    }
}
