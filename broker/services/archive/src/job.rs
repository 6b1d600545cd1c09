//! The resources and steps that uploads and deletions share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use warren_bucket::{Bucket, BucketError};
use warren_memory::Reservation;
use warren_replication::archive::{Archive, Change, WriterId};
use warren_shard::step::ArchiveProgress;
use warren_types::{CLOCK_TOLERANCE, Index, QueueId, WallTime};

use crate::host::Host;
use crate::inherited::NewestObjects;
use crate::tracker::Leadership;
use crate::{Archiver, Settings};

/// The memory for all uploads in progress, unless half of the pool is less. An object exceeds its share by at most one entry.
const MAX_UPLOAD_BYTES: usize = 48 << 20;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of objects that one request lists or deletes.
pub(crate) const PAGE: usize = 1000;

/// Why work stopped. All work is retried, and a failure never causes a deletion.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("the node has lost the leadership, its lease or the permission to delete")]
    Interrupted,
    #[error("a change of the archive was not committed")]
    NotCommitted,
    #[error("entry {0} cannot be read from the local log")]
    Unreadable(Index),
    #[error("compaction has changed entries that were not archived")]
    Compacted,
    #[error("the bucket lacks offloaded messages in {0}; use their bucket, or purge the queue if they are lost")]
    OtherBucket(String),
}

pub(crate) struct Context<H> {
    pub(crate) archiver: Archiver,
    pub(crate) host: H,
    pub(crate) bucket: Bucket,
    pub(crate) cluster: u64,
    pub(crate) settings: Settings,
    /// Whether the other nodes are known to use this bucket.
    is_shared: AtomicBool,
    /// Limits the checkpoints in memory that have no reservation, because their size is not known in advance.
    pub(crate) unreserved_checkpoints: Semaphore,
    pub(crate) newest_objects: NewestObjects,
    max_upload_bytes: usize,
    memory: Arc<Semaphore>,
}

/// The memory of one upload.
pub(crate) struct UploadMemory {
    _permit: OwnedSemaphorePermit,
    _charge: Reservation,
}

impl<H: Host> Context<H> {
    pub(crate) fn new(archiver: Archiver, host: H, bucket: Bucket, cluster: u64) -> Self {
        let max_upload_bytes = MAX_UPLOAD_BYTES.min(bucket.memory().limit() / 2);
        Self {
            settings: archiver.settings,
            archiver,
            host,
            bucket,
            cluster,
            is_shared: false.into(),
            unreserved_checkpoints: Semaphore::new(2),
            newest_objects: NewestObjects::new(),
            max_upload_bytes,
            memory: Arc::new(Semaphore::new(max_upload_bytes)),
        }
    }

    /// A writer that has no objects yet.
    pub(crate) fn new_writer(&self) -> WriterId {
        WriterId { cluster: self.cluster, nonce: rand::random() }
    }

    /// Waits for memory, in order of arrival.
    pub(crate) async fn reserve(&self, bytes: u64) -> Result<UploadMemory, Failure> {
        let permits = bytes.min(self.max_upload_bytes as u64) as u32;
        let permit = Arc::clone(&self.memory).acquire_many_owned(permits).await.map_err(|_| Failure::Interrupted)?;
        Ok(UploadMemory { _permit: permit, _charge: self.bucket.memory().charge(bytes as usize) })
    }

    /// Records whether the other nodes are known to use this bucket.
    pub(crate) fn set_shared(&self, is_shared: bool) {
        self.is_shared.store(is_shared, Ordering::Relaxed);
        self.archiver.state.lock().is_bucket_confirmed |= is_shared;
    }

    pub(crate) fn may_write(&self) -> bool {
        self.is_shared.load(Ordering::Relaxed) && self.host.has_lease()
    }

    pub(crate) fn may_delete(&self) -> bool {
        self.may_write() && self.archiver.state.lock().deletion_allowed_until > Some(Instant::now())
    }

    /// No restore needs a state of this queue from before this time. It follows the restore window, which passes
    /// neither the queue's point nor a jump of the clock.
    pub(crate) fn cutoff(&self, queue: QueueId) -> WallTime {
        let since = self.archiver.state.lock().horizon.partial.since_for(queue);
        self.cutoff_from(since)
    }

    /// No restore needs a queue that was deleted before this time.
    pub(crate) fn deletion_cutoff(&self) -> WallTime {
        let since = self.archiver.state.lock().horizon.partial.since();
        self.cutoff_from(since)
    }

    fn cutoff_from(&self, partial_since: WallTime) -> WallTime {
        let since = self.archiver.state.lock().horizon.since.max(partial_since);
        let by_clock = self.host.now().minus(self.settings.retention());
        let by_horizon = since.minus(Duration::from_millis(CLOCK_TOLERANCE));
        by_clock.min(by_horizon)
    }

    /// The only way in which the archiver deletes. The caller must have established that no reader and no restore
    /// needs the objects.
    ///
    /// Each request has three further preconditions. Any of them can end at any time, which interrupts the deletion:
    /// - The other nodes have confirmed that they use this bucket.
    /// - This node has a lease.
    /// - The controller's permission, which rules out a copy of the cluster, has not expired.
    pub(crate) async fn delete(&self, keys: Vec<String>) -> Result<(), Failure> {
        for page in keys.chunks(PAGE) {
            if !self.may_delete() {
                return Err(Failure::Interrupted);
            }
            self.bucket.delete(page.to_vec()).await?;
        }
        Ok(())
    }
}

/// Work on one queue. A queue has one job at a time, because its log ignores concurrent changes.
pub(crate) struct Job<H> {
    pub(crate) context: Arc<Context<H>>,
    pub(crate) queue: QueueId,
    /// The tracker's writer when the job began, which identifies the tracker. A rewind changes that of `leadership`.
    pub(crate) started_by: WriterId,
    /// A copy, which replaces the tracker's when the job ends.
    pub(crate) leadership: Leadership,
}

impl<H: Host> Job<H> {
    pub(crate) async fn progress(&self) -> Result<ArchiveProgress, Failure> {
        let progress = self.context.host.progress(self.queue).await;
        progress.filter(|it| it.epoch == self.leadership.epoch && it.may_archive).ok_or(Failure::Interrupted)
    }

    /// Commits [`Change::Rewind`], and returns the progress after that. The uploads continue under a new writer, because the
    /// objects of one writer must agree.
    pub(crate) async fn rewind(&mut self, before: &ArchiveProgress) -> Result<ArchiveProgress, Failure> {
        self.leadership.writer = self.context.new_writer();
        self.leadership.whole_log_since = None;
        self.leadership.checkpointed_bytes = None;
        self.leadership.goals = [None; 2];
        let version = before.archive.as_ref().map_or(0, |archive| archive.version);
        let after = self.commit(Change::Rewind, |it| it.version > version && it.checkpoint.is_none()).await?;
        self.leadership.whole_log_since = Some(after.pauses);
        Ok(after)
    }

    /// Proposes a change, and waits until the committed archive satisfies `is_done`.
    pub(crate) async fn commit(
        &self,
        change: Change,
        is_done: impl Fn(&Archive) -> bool,
    ) -> Result<ArchiveProgress, Failure> {
        self.context.host.propose(self.queue, self.leadership.epoch, change);
        let start = Instant::now();
        while start.elapsed() < COMMIT_TIMEOUT {
            sleep(start.elapsed().clamp(Duration::from_millis(4), Duration::from_millis(100))).await;
            let progress = self.progress().await?;
            if progress.archive.as_ref().is_some_and(&is_done) {
                return Ok(progress);
            }
        }
        Err(Failure::NotCommitted)
    }
}
