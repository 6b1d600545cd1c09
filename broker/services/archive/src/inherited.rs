//! Checks that this node's bucket has the objects of a queue's earlier leaders (§7.1). `archive.url` may have changed
//! since they were written, or the bucket may have been emptied.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use warren_bucket::{Bucket, BucketError, EntriesKey, keys};
use warren_replication::archive::{Run, WriterId};
use warren_shard::step::ArchiveProgress;
use warren_types::{Index, QueueId};

use crate::host::Host;
use crate::job::{Failure, Job, PAGE};

const MAX_LISTED_QUEUES: usize = 100_000;
/// Concurrent listings mostly return the same page.
const MAX_LISTINGS: usize = 4;

/// The last entry of an object, with its writer. The newest object sorts last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ObjectEnd {
    last: Index,
    writer: WriterId,
}

/// The newest object that listings have shown for each queue. One page covers hundreds of idle queues.
pub(crate) struct NewestObjects {
    listed: Mutex<BTreeMap<QueueId, ObjectEnd>>,
    listings: Semaphore,
}

impl NewestObjects {
    pub(crate) fn new() -> Self {
        Self { listed: Mutex::default(), listings: Semaphore::new(MAX_LISTINGS) }
    }

    /// Whether a listing shows the end of a queue's last run. `false` does not prove that the object is missing.
    async fn shows(&self, bucket: &Bucket, queue: QueueId, run: Run) -> Result<bool, BucketError> {
        let wanted = ObjectEnd { last: run.last, writer: run.writer };
        let is_listed = || self.listed.lock().get(&queue) == Some(&wanted);
        let _listing = self.listings.acquire().await;
        if !is_listed() {
            // SeaweedFS skips a directory if the listing starts at its name. Every writer's name sorts after `0`.
            let after = format!("{}/0", keys::queue_directory(run.writer.cluster, queue));
            let page = bucket.list_after(&keys::queues_directory(run.writer.cluster), &after, PAGE).await?;
            let mut listed = self.listed.lock();
            if listed.len() >= MAX_LISTED_QUEUES {
                listed.clear();
            }
            for key in page.iter().filter_map(|object| EntriesKey::parse(&object.key)) {
                let end = ObjectEnd { last: key.last, writer: key.writer };
                let newest = listed.entry(key.queue).or_insert(end);
                *newest = end.max(*newest);
            }
        }
        Ok(is_listed())
    }
}

impl<H: Host> Job<H> {
    /// The check for an idle queue, which usually needs no request of its own.
    pub(crate) async fn check_idle(&mut self, progress: ArchiveProgress) -> Result<(), Failure> {
        if let Some(&run) = progress.archive.as_ref().and_then(|archive| archive.runs.last())
            && !self.context.newest_objects.shows(&self.context.bucket, self.queue, run).await?
        {
            self.check_inherited(progress).await?;
        }
        self.leadership.is_end_checked = true;
        Ok(())
    }

    /// Precedes a leader's first change, because that may offload inherited entries. Rewinds the archive if it depends
    /// on missing objects, and returns the progress after that.
    pub(crate) async fn check_inherited(&mut self, mut progress: ArchiveProgress) -> Result<ArchiveProgress, Failure> {
        if self.leadership.is_bucket_checked || !progress.is_archiving {
            return Ok(progress);
        }
        if let Some(archive) = &progress.archive
            && self.needs_rewind(&archive.runs, archive.offloaded).await?
        {
            progress = self.rewind(&progress).await?;
            let queue = self.context.host.describe(self.queue);
            tracing::warn!("the bucket lacks objects of {queue}, so its local log is uploaded again");
        }
        self.leadership.is_bucket_checked = true;
        self.leadership.is_end_checked = true;
        Ok(progress)
    }

    /// Fails if live messages are offloaded to a missing writer. The archive then stays valid for their bucket.
    async fn needs_rewind(&self, runs: &[Run], offloaded: Index) -> Result<bool, Failure> {
        let Some(last) = runs.last() else { return Ok(false) };
        let bucket = &self.context.bucket;
        let clusters = BTreeSet::from_iter(runs.iter().map(|run| run.writer.cluster));
        let mut missing = runs.to_vec();
        for cluster in clusters {
            let writers = bucket.writers(cluster, self.queue).await?;
            missing.retain(|run| !writers.contains(&run.writer));
        }
        if !missing.is_empty() {
            let needed = self.first_needed().await?;
            missing.retain(|run| needed <= run.last);
            if let Some(run) = missing.first().filter(|run| run.first.max(needed) <= offloaded) {
                return Err(Failure::OtherBucket(keys::queue_directory(run.writer.cluster, self.queue)));
            }
        }
        // An outdated copy of the bucket may have the last writer, but not its last object.
        Ok(!missing.is_empty() || bucket.objects(self.queue, last.writer, last.last, 1).await?.is_empty())
    }

    /// No earlier entry holds a live message.
    async fn first_needed(&self) -> Result<Index, Failure> {
        let _unreserved = self.context.unreserved_checkpoints.acquire().await;
        let taken = self.context.host.checkpoint(self.queue, self.leadership.epoch).await;
        taken.map(|(checkpoint, _)| checkpoint.needed).ok_or(Failure::Interrupted)
    }
}
