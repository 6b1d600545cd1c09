//! Deletes the objects of deleted queues once the restore window has passed (§7.5).
//!
//! The catalog does not record when a queue was deleted, so the first search that finds its objects writes the
//! tombstone `CLUSTER/deleted/QUEUE-TIME`. The live data node with the lowest ID searches, because the controller may
//! run on a witness without a bucket. Concurrent searches are harmless.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use warren_bucket::keys;
use warren_types::{QueueId, WallTime};

use crate::host::Host;
use crate::job::{Context, Failure, PAGE};
use crate::{Activity, CHECK_INTERVAL};

/// The contents of a tombstone's key.
struct Tombstone {
    queue: QueueId,
    time: WallTime,
}

impl Tombstone {
    fn parse(key: &str) -> Option<Self> {
        let (queue, millis) = key.rsplit('/').next()?.split_once('-')?;
        Some(Self { queue: QueueId(queue.parse().ok()?), time: WallTime::from_millis(millis.parse().ok()?) })
    }

    fn key(&self, directory: &str) -> String {
        format!("{directory}/{:020}-{:015}", self.queue, self.time.as_millis())
    }
}

/// A queue that has tombstones. The one that expires first sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MarkedQueue {
    /// The time of its newest tombstone; `None` if the queue exists.
    deleted_at: Option<WallTime>,
    queue: QueueId,
    /// The times of all its tombstones.
    times: Vec<WallTime>,
}

/// Searches at most once per period, and only after the set of queues has changed or a tombstone has expired.
pub(crate) async fn run<H: Host>(context: &Context<H>) {
    let Context { host, settings, archiver, .. } = context;
    let mut searched = None;
    let mut expiry = None;
    let mut not_before = Instant::now();
    let mut failures = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let searcher = host.nodes().iter().filter(|node| node.serves_queues()).map(|node| node.process).min();
        if searcher != Some(host.process()) {
            searched = None;
            expiry = None;
            archiver.report(Activity::DeletedQueues, None);
            continue;
        }
        if Instant::now() < not_before || !context.may_write() {
            continue;
        }
        let topology = Some(host.topology());
        let is_expiry_due = expiry.is_some_and(|time| time <= context.deletion_cutoff());
        let is_due = if is_expiry_due { context.may_delete() } else { searched != topology };
        if !is_due {
            continue;
        }
        let result = search(context, &mut expiry).await;
        if result.is_ok() {
            searched = topology;
            failures = 0;
            not_before = Instant::now() + settings.period();
        } else {
            failures += 1;
            not_before = Instant::now() + settings.backoff(failures);
        }
        let failure = result.err().filter(|failure| !matches!(failure, Failure::Interrupted));
        archiver.report(Activity::DeletedQueues, failure.map(|it| format!("objects of deleted queues: {it}")));
    }
}

/// Writes missing tombstones and processes expired ones. `expiry` receives the time of the oldest remaining one.
async fn search<H: Host>(context: &Context<H>, expiry: &mut Option<WallTime>) -> Result<(), Failure> {
    let Context { host, bucket, cluster, archiver, .. } = context;
    let directory = format!("{}/deleted", keys::cluster_directory(*cluster));
    let mut tombstones = BTreeMap::<QueueId, Vec<WallTime>>::new();
    for object in bucket.list(&directory).await? {
        if let Some(Tombstone { queue, time }) = Tombstone::parse(&object.key) {
            tombstones.entry(queue).or_default().push(time);
        }
    }
    let names = bucket.directories(&keys::queues_directory(*cluster)).await?;
    let has_objects = !names.is_empty() || !tombstones.is_empty();
    if has_objects && !host.catch_up().await {
        return Err(Failure::Interrupted);
    }
    for name in names {
        tokio::task::consume_budget().await;
        // Some services still list a directory after its last object was deleted.
        if let Ok(queue) = name.parse().map(QueueId)
            && host.was_deleted(queue)
            && !tombstones.contains_key(&queue)
            && !bucket.list_after(&keys::queue_directory(*cluster, queue), "", 1).await?.is_empty()
        {
            let now = host.now().max(archiver.state.lock().horizon.steady_time);
            bucket.put(&Tombstone { queue, time: now }.key(&directory), Bytes::from_static(b"\n")).await?;
            tombstones.insert(queue, vec![now]);
        }
    }

    let mut marked = Vec::new();
    for (queue, times) in tombstones {
        // A cluster that was restored from disk snapshots may have the queue again. Only its tombstones are then deleted.
        let deleted_at = if host.was_deleted(queue) { times.iter().copied().max() } else { None };
        marked.push(MarkedQueue { deleted_at, queue, times });
    }
    marked.sort_unstable();
    for MarkedQueue { deleted_at, queue, times } in marked {
        *expiry = Some(deleted_at.unwrap_or(WallTime::EPOCH));
        let cutoff = context.deletion_cutoff();
        if let Some(deleted_at) = deleted_at {
            if deleted_at > cutoff {
                return Ok(());
            }
            delete_objects(context, queue).await?;
        }
        // The tombstones are deleted last, so that an interrupted deletion resumes.
        let keys = times.into_iter().map(|time| Tombstone { queue, time }.key(&directory)).collect();
        context.delete(keys).await?;
    }
    *expiry = None;
    Ok(())
}

/// Deletes all objects of a queue. A current catalog must have shown that the queue was deleted, and its newest
/// tombstone must not be later than [`Context::deletion_cutoff`].
async fn delete_objects<H: Host>(context: &Context<H>, queue: QueueId) -> Result<(), Failure> {
    loop {
        let objects = context.bucket.list_after(&keys::queue_directory(context.cluster, queue), "", PAGE).await?;
        let is_last_page = objects.len() < PAGE;
        context.delete(objects.into_iter().map(|object| object.key).collect()).await?;
        if is_last_page {
            return Ok(());
        }
    }
}
