//! Reads offloaded entries from the bucket, for the shards and for all other readers of a node (§7.4).
//!
//! Each download is a task of its own. A reader may therefore stop waiting at any time, and gets the result when it
//! asks again. The bucket caches and reads ahead.

mod message_index;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};
use warren_bucket::{Bucket, BucketError};
use warren_replication::archive::{Run, WriterId};
use warren_replication::record;
use warren_replication::replica::StoredLog;
use warren_types::{Index, QueueId};

use crate::monitoring::incidents::{IncidentKind, Incidents};
pub(crate) use message_index::IndexRead;

/// The maximum number of downloads that are running, or whose entries await their readers.
const MAX_DOWNLOADS: usize = 32;
/// The same including those that wait for their turn.
const MAX_PENDING: usize = 4_096;
/// How long a reader waits before it repeats a failed read.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a result awaits a reader that has stopped waiting.
const LINGER: Duration = Duration::from_secs(2);
/// An unavailable bucket is logged at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of lost entries that are remembered as reported.
const MAX_REPORTED: usize = 4_096;

/// Why offloaded entries could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OffloadedError {
    /// The download has not finished yet.
    #[error("the bucket has not returned the offloaded entries in time")]
    Slow,
    /// A later attempt may succeed.
    #[error("cannot read offloaded entries: {0}")]
    Unavailable(String),
    /// This entry's object is missing or damaged, or the node has no bucket.
    #[error("cannot read offloaded entry {0}: {1}")]
    Lost(Index, String),
}

type Download = Pin<Box<dyn Future<Output = Downloaded> + Send>>;
type Downloaded = Result<Vec<Bytes>, OffloadedError>;

/// Identifies a download.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    queue: QueueId,
    writer: WriterId,
    first: Index,
    contents: Contents,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Contents {
    Entries,
    MessageIndexes,
}

/// A node's shared reader of offloaded entries.
#[derive(Clone)]
pub struct OffloadedReader(Arc<Inner>);

struct Inner {
    bucket: Option<Bucket>,
    runtime: Handle,
    incidents: Incidents,
    downloads: Semaphore,
    pending: Mutex<BTreeMap<Place, watch::Receiver<Option<Downloaded>>>>,
    reported: Mutex<BTreeSet<(QueueId, Index)>>,
    warned: Mutex<Option<Instant>>,
}

impl OffloadedReader {
    /// Creates a reader whose downloads run on the current runtime.
    pub(crate) fn new(bucket: Option<Bucket>, incidents: Incidents) -> Self {
        let runtime = Handle::current();
        let downloads = Semaphore::new(MAX_DOWNLOADS);
        let (pending, reported, warned) = Default::default();
        Self(Arc::new(Inner { bucket, runtime, incidents, downloads, pending, reported, warned }))
    }

    pub(crate) fn bucket(&self) -> Option<&Bucket> {
        self.0.bucket.as_ref()
    }

    /// Waits for a read on a thread that may block.
    pub(crate) fn block_on<T>(&self, read: impl Future<Output = T>) -> T {
        self.0.runtime.block_on(read)
    }

    /// At least one and about `max_bytes` of consecutive entries of `log` from `first` on. Waits at most `wait`.
    pub(crate) async fn read(
        &self,
        queue: QueueId,
        log: &StoredLog,
        first: Index,
        max_bytes: usize,
        wait: Duration,
    ) -> Result<Vec<Bytes>, OffloadedError> {
        let run = run_of(log, first)?;
        let place = Place { queue, writer: run.writer, first, contents: Contents::Entries };
        let this = self.clone();
        let download = async move { this.download(queue, run, first, max_bytes).await };
        of_log(log, first, self.await_download(place, Box::pin(download), wait).await?)
    }

    /// Starts a download unless it is running already, and waits at most `wait` for its result.
    async fn await_download(&self, place: Place, download: Download, wait: Duration) -> Downloaded {
        let mut result = {
            let mut pending = self.0.pending.lock();
            // Readers that only poll must leave room for those that wait.
            let limit = if wait.is_zero() { MAX_DOWNLOADS / 2 } else { MAX_PENDING };
            if pending.len() >= limit && !pending.contains_key(&place) {
                return Err(OffloadedError::Unavailable("too many reads are waiting for the bucket".to_owned()));
            }
            pending.entry(place).or_insert_with(|| self.start(place, download)).clone()
        };
        if !wait.is_zero() {
            let _ = timeout(wait, result.wait_for(Option::is_some)).await;
        }
        let downloaded = result.borrow().clone().ok_or(OffloadedError::Slow)?;
        self.forget(place, &result);
        downloaded
    }

    /// Like [`Self::read`], but proves that the bucket has the entries now.
    pub(crate) async fn read_uncached(
        &self,
        queue: QueueId,
        log: &StoredLog,
        first: Index,
        wait: Duration,
    ) -> Result<Vec<Bytes>, OffloadedError> {
        let read = timeout(wait, self.bucket_for(first)?.read_uncached(queue, run_of(log, first)?, first)).await;
        of_log(log, first, read.map_err(|_| OffloadedError::Slow)?.map_err(|error| self.failure(first, &error))?)
    }

    /// Raises one incident per lost entry. `log` must be newer than the error, because the objects of entries that
    /// have left the log are deleted on purpose.
    pub(crate) fn report(&self, queue: QueueId, log: &StoredLog, error: &OffloadedError) {
        let OffloadedError::Lost(index, _) = error else { return };
        let mut reported = self.0.reported.lock();
        if log.offloaded.contains(index) && reported.insert((queue, *index)) {
            self.0.incidents.report(IncidentKind::SuspectedLoss, queue, format_args!("{error}; its readers wait"));
        }
        if reported.len() > MAX_REPORTED {
            reported.pop_first();
        }
    }

    fn start(&self, place: Place, download: Download) -> watch::Receiver<Option<Downloaded>> {
        let this = self.clone();
        let (result, receiver) = watch::channel(None);
        self.0.runtime.spawn(warren_tasks::supervised("bucket-reader", async move {
            let _permit = this.0.downloads.acquire().await;
            result.send_replace(Some(download.await));
            if timeout(LINGER, result.closed()).await.is_err() {
                this.forget(place, &result.subscribe());
            }
        }));
        receiver
    }

    /// Drops a finished download, but not a later one of the same entry.
    fn forget(&self, place: Place, result: &watch::Receiver<Option<Downloaded>>) {
        let mut pending = self.0.pending.lock();
        if pending.get(&place).is_some_and(|known| known.same_channel(result)) {
            pending.remove(&place);
        }
    }

    async fn download(&self, queue: QueueId, run: Run, first: Index, max_bytes: usize) -> Downloaded {
        let read = self.bucket_for(first)?.read_entries(queue, run, first, max_bytes).await;
        let entries = read.map_err(|error| self.failure(first, &error))?;
        self.0.reported.lock().remove(&(queue, first));
        Ok(entries)
    }

    fn bucket_for(&self, entry: Index) -> Result<&Bucket, OffloadedError> {
        self.bucket().ok_or_else(|| OffloadedError::Lost(entry, "archive.url is not set on this node".to_owned()))
    }

    fn failure(&self, entry: Index, error: &BucketError) -> OffloadedError {
        if matches!(error, BucketError::Missing(_) | BucketError::Damaged(_)) {
            return OffloadedError::Lost(entry, error.to_string());
        }
        let mut warned = self.0.warned.lock();
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!(%error, "readers of offloaded entries are waiting for the bucket");
        }
        OffloadedError::Unavailable(error.to_string())
    }
}

fn run_of(log: &StoredLog, index: Index) -> Result<Run, OffloadedError> {
    let run = log.runs.iter().find(|run| (run.first..=run.last).contains(&index) && log.offloaded.contains(&index));
    run.copied().ok_or_else(|| OffloadedError::Lost(index, "the archive does not list it".to_owned()))
}

/// The leading entries that belong to `log`. The bucket has verified their checksums, but does not know their epochs.
fn of_log(log: &StoredLog, first: Index, entries: Vec<Bytes>) -> Downloaded {
    let is_expected = |(entry, index): &(Bytes, u64)| {
        record::position(entry).is_ok_and(|found| found.index.0 == *index && !log.contradicts(found))
    };
    let entries: Vec<Bytes> =
        entries.into_iter().zip(first.0..log.offloaded.end.0).take_while(is_expected).map(|(entry, _)| entry).collect();
    match entries.is_empty() {
        true => Err(OffloadedError::Lost(first, "its object belongs to another log".to_owned())),
        false => Ok(entries),
    }
}
