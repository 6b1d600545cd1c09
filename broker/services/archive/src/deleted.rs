//! Deletes the objects of deleted queues once the restore window has passed (§7.5).
//!
//! The catalog does not record when a queue was deleted, so the first search that finds its objects writes the
//! tombstone `CLUSTER/deleted/QUEUE-TIME`. The live data node with the lowest ID searches, because the controller may
//! run on a witness without a bucket. Concurrent searches are harmless.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use warren_bucket::keys;
use warren_types::QueueId;

use crate::host::Host;
use crate::job::{Context, Failure, PAGE};
use crate::{Activity, CHECK_INTERVAL};

/// Searches at most once per period, and only after the set of queues has changed or a tombstone has expired.
pub(crate) async fn run<H: Host>(context: &Context<H>) {
    let Context { host, settings, archiver, .. } = context;
    let mut searched = None;
    let mut expiry = None;
    let mut not_before = Instant::now();
    let mut failures = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        if host.nodes().iter().filter(|node| node.serves_queues()).map(|node| node.process).min()
            != Some(host.process())
        {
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
            not_before = Instant::now() + Duration::from_millis(settings.period());
        } else {
            failures += 1;
            not_before = Instant::now() + settings.backoff(failures);
        }
        let failure = result.err().filter(|failure| !matches!(failure, Failure::Interrupted));
        archiver.report(Activity::DeletedQueues, failure.map(|it| format!("objects of deleted queues: {it}")));
    }
}

/// Writes missing tombstones and processes expired ones. `expiry` receives the time of the oldest remaining one.
async fn search<H: Host>(context: &Context<H>, expiry: &mut Option<u64>) -> Result<(), Failure> {
    let Context { host, bucket, cluster, archiver, .. } = context;
    let directory = format!("{}/deleted", keys::cluster_directory(*cluster));
    let key = |queue: QueueId, time: u64| format!("{directory}/{queue:020}-{time:015}");
    let mut tombstones = BTreeMap::<QueueId, Vec<u64>>::new();
    for object in bucket.list(&directory).await? {
        if let Some((queue, time)) = parse(&object.key) {
            tombstones.entry(queue).or_default().push(time);
        }
    }
    let names = bucket.directories(&keys::queues_directory(*cluster)).await?;
    if !(names.is_empty() && tombstones.is_empty() || host.catch_up().await) {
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
            bucket.put(&key(queue, now), Bytes::from_static(b"\n")).await?;
            tombstones.insert(queue, vec![now]);
        }
    }

    // A cluster that was restored from disk snapshots may have the queue again. Only its tombstones are then deleted.
    let due = |(queue, times): (QueueId, Vec<u64>)| {
        let deleted_at = times.iter().max().filter(|_| host.was_deleted(queue));
        (deleted_at.copied(), queue, times)
    };
    let mut tombstones: Vec<_> = tombstones.into_iter().map(due).collect();
    tombstones.sort_unstable();
    for (due, queue, times) in tombstones {
        *expiry = due.or(Some(0));
        if due > Some(context.deletion_cutoff()) {
            return Ok(());
        } else if due.is_some() {
            delete_objects(context, queue).await?;
        }
        let keys = times.into_iter().map(|time| key(queue, time)).collect();
        context.delete(keys).await?;
    }
    *expiry = None;
    Ok(())
}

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

fn parse(key: &str) -> Option<(QueueId, u64)> {
    let (queue, time) = key.rsplit('/').next()?.split_once('-')?;
    Some((QueueId(queue.parse().ok()?), time.parse().ok()?))
}
