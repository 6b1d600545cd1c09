//! Reads log entries that are no longer in memory, for lagging mirrors and for consumers of long queues. Two threads
//! serve the whole node, so that a turn never waits for the disk and the number of concurrent reads is bounded. A third
//! thread performs the reads that are subject to the bandwidth limit of moves. Reads of the bucket use no thread.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_replication::replica::StoredLog;
use warren_shard::step::{Input, Job, ReadRequest};
use warren_store::{LogStore, is_shortage};

use super::fatal;
use super::mailbox::{Mail, Mailbox};
use super::throttle::{Read, Throttle};
use crate::storage::offloaded::{self, OffloadedError, OffloadedReader};

const THREADS: usize = 2;
/// The retry delay after a read has failed because of a resource shortage.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a queue waits for the bucket before it reconsiders its read, which a purge may have made unnecessary.
const BUCKET_WAIT: Duration = Duration::from_secs(1);

/// Receives the shards' read requests.
#[derive(Clone)]
pub(super) struct Readers {
    store: Arc<dyn LogStore>,
    offloaded: OffloadedReader,
    requests: Sender<Read>,
    throttle: Arc<Throttle>,
    mailboxes: Arc<[Mailbox]>,
}

impl Readers {
    /// Starts the threads. Each result goes to the mailbox of the requesting shard. The threads exit when the last
    /// handle is dropped.
    pub(super) fn start(
        store: Arc<dyn LogStore>,
        offloaded: OffloadedReader,
        mailboxes: Vec<Mailbox>,
        throttle: Arc<Throttle>,
    ) -> std::io::Result<Self> {
        let (requests, receiver) = channel();
        let receiver = Arc::new(Mutex::new(receiver));
        for number in 0..=THREADS {
            let (store, receiver, mailboxes) = (store.clone(), receiver.clone(), mailboxes.clone());
            let throttle = Arc::clone(&throttle);
            let next = {
                let throttle = Arc::clone(&throttle);
                move || if number < THREADS { receiver.lock().recv().ok() } else { throttle.next() }
            };
            warren_tasks::spawn_thread("log-reader", move || run(&*store, next, &mailboxes, &throttle))?;
        }
        Ok(Self { store, offloaded, requests, throttle, mailboxes: mailboxes.into() })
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
    pub(super) fn read_offloaded(&self, shard: usize, read: &ReadRequest, log: StoredLog) {
        let ReadRequest { request, queue, first, max_bytes, .. } = *read;
        let (reader, mailbox) = (self.offloaded.clone(), self.mailboxes[shard].clone());
        tokio::spawn(warren_tasks::inherited(async move {
            let read = reader.read((queue, &log), first, max_bytes, BUCKET_WAIT).await;
            if let Some(error) = read.as_ref().err().filter(|error| **error != OffloadedError::Slow) {
                let log = mailbox.inspect(move |shard| shard.stored_log(queue)).await.unwrap_or_default();
                reader.report((queue, &log), error);
                tokio::time::sleep(offloaded::RETRY_DELAY).await;
            }
            mailbox.put(Mail::Input(Input::Read { request, entries: read.unwrap_or_default() }));
        }));
    }

    /// Requests a read for a shard.
    pub(super) fn read(&self, shard: usize, request: ReadRequest) {
        if let Some(read) = self.throttle.admit((shard, request)) {
            let _ = self.requests.send(read);
        }
    }
}

fn run(store: &dyn LogStore, next: impl FnMut() -> Option<Read>, mailboxes: &[Mailbox], throttle: &Throttle) {
    for (shard, request) in std::iter::from_fn(next) {
        let entries = read(store, &request);
        throttle.charge(&request, entries.iter().map(Bytes::len).sum());
        mailboxes[shard].put(Mail::Input(Input::Read { request: request.request, entries }));
    }
    throttle.close();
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
