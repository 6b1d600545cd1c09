//! Gaps, and the import that closes them: it gives each position of a stream an entry.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use warren_types::QueueId;

use super::entry::{GAP, gap_name, gap_record, gap_stream};
use super::sync::{ENTRY_WAIT, RETRY_INTERVAL};
use super::{Key, OffsetIndex};
use crate::concurrently;
use crate::ports::Failure;

/// How long an import waits for a stream to list its positions. A slower stream remains a gap until the next import.
const LISTING_WAIT: Duration = Duration::from_secs(2);
/// How long a request waits for the first import before it asks the streams itself.
const FIRST_IMPORT_WAIT: Duration = Duration::from_secs(5);
/// How often a gap is written while imports remove it.
const MAX_ATTEMPTS: usize = 5;

/// The first imports that this node is running, by coordinator stream. Each channel closes when its import ends.
pub(super) type FirstImports = Mutex<HashMap<QueueId, watch::Receiver<()>>>;

impl OffsetIndex {
    /// The recorded gaps with their versions; `None` before the first import has ended.
    async fn recorded_gaps(&self, table: QueueId) -> Result<Option<Vec<(QueueId, u64)>>, Failure> {
        let all = self.cluster.positions(table, Bytes::from_static(&[GAP])).await.map_err(|_| Failure::Unavailable)?;
        let gaps = all.iter().filter_map(|(name, record)| Some((gap_stream(name)?, record.offset)));
        Ok(all.iter().any(|(name, _)| name[..] == [GAP]).then(|| gaps.collect()))
    }

    /// The streams that may have offsets without an entry. Read this before the entries, because an import removes a gap
    /// after it has written them.
    pub(crate) async fn gaps(self: &Arc<Self>, vhost: &str) -> Result<BTreeSet<QueueId>, Failure> {
        let mut gaps = None;
        if let Some(table) = self.table(vhost) {
            gaps = self.recorded_gaps(table).await?;
            if gaps.is_none() {
                _ = timeout(FIRST_IMPORT_WAIT, self.start_first_import(vhost, table).changed()).await;
                gaps = self.recorded_gaps(table).await?;
            }
        }
        Ok(match gaps {
            Some(gaps) => gaps.into_iter().map(|(stream, _)| stream).collect(),
            None => self.cluster.streams(vhost).into_iter().collect(),
        })
    }

    /// Records that a stream has received positions in bulk. This continues until it succeeds, also if the future is
    /// dropped. Returns whether it has succeeded in time, so that groups are certain to find them.
    pub async fn follow_all(self: &Arc<Self>, vhost: &str, stream: QueueId) -> bool {
        let Some(table) = self.table(vhost) else { return true };
        let index = Arc::clone(self);
        let recording = warren_tasks::spawn("kafka-index", async move {
            let is_deleted = |stream| index.cluster.check_leader(stream) == Err(Failure::Deleted);
            while index.add_gap(table, stream).await.is_err() && !is_deleted(table) && !is_deleted(stream) {
                sleep(RETRY_INTERVAL).await;
            }
        });
        matches!(timeout(ENTRY_WAIT, recording).await, Ok(Ok(())))
    }

    /// Records a gap with a new version, so that no import that has already listed the stream can remove it.
    pub(super) async fn add_gap(&self, table: QueueId, stream: QueueId) -> Result<(), Failure> {
        let read = || self.cluster.position(table, gap_name(stream));
        let mut known = read().await?.map(|it| it.offset);
        for _ in 0..MAX_ATTEMPTS {
            if self.cluster.swap(table, gap_name(stream), known, Some(gap_record())).await? {
                return Ok(());
            }
            known = read().await?.map(|it| it.offset);
            // Another node's new version serves the same purpose.
            if known.is_some() {
                return Ok(());
            }
        }
        Err(Failure::Unavailable)
    }

    fn start_first_import(self: &Arc<Self>, vhost: &str, table: QueueId) -> watch::Receiver<()> {
        let start = || {
            let (running, ended) = watch::channel(());
            let index = Arc::clone(self);
            let vhost = vhost.to_owned();
            warren_tasks::spawn("kafka-index", async move {
                if let Err(failure) = index.import_all(&vhost, table).await {
                    tracing::debug!(vhost, ?failure, "the first import of groups' offsets failed");
                }
                index.first_imports.lock().remove(&table);
                drop(running);
            });
            ended
        };
        self.first_imports.lock().entry(table).or_insert_with(start).clone()
    }

    /// Streams that are created later need no import: every node that knows them also knows that there is an index.
    async fn import_all(&self, vhost: &str, table: QueueId) -> Result<(), Failure> {
        let streams = self.cluster.streams(vhost);
        let results = self.import(table, &streams).await;
        let failed = streams.into_iter().zip(results).filter(|(_, result)| result.is_err());
        let recorded = concurrently(failed.map(|(stream, _)| self.add_gap(table, stream)).collect()).await;
        recorded.into_iter().collect::<Result<(), _>>()?;
        // A conflict means that another node's import has ended first.
        self.cluster.swap(table, Bytes::from_static(&[GAP]), None, Some(gap_record())).await.map(drop)
    }

    /// Imports the streams that are gaps, and removes the gaps of those that succeed. Fails with [`Failure::Full`] if the
    /// index lacks room.
    pub(crate) async fn close_gaps(self: &Arc<Self>, vhost: &str, table: QueueId) -> Result<(), Failure> {
        let Some(gaps) = self.recorded_gaps(table).await? else {
            _ = self.start_first_import(vhost, table).changed().await;
            return Ok(());
        };
        let streams: Vec<QueueId> = gaps.iter().map(|(stream, _)| *stream).collect();
        let results = self.import(table, &streams).await;
        let imported = gaps.into_iter().zip(&results).filter(|(_, result)| result.is_ok());
        let remove = |(stream, version)| self.cluster.swap(table, gap_name(stream), Some(version), None);
        // The next import repeats a failed removal.
        concurrently(imported.map(|(gap, _)| remove(gap)).collect()).await;
        if results.contains(&Err(Failure::Full)) { Err(Failure::Full) } else { Ok(()) }
    }

    /// The keys for a stream's positions.
    pub(crate) async fn keys_in(&self, table: QueueId, stream: QueueId) -> Result<Vec<Key>, Failure> {
        self.cluster.check_leader(stream)?;
        let listed = timeout(LISTING_WAIT, self.cluster.positions(stream, Bytes::new())).await;
        let positions = listed.map_err(|_| Failure::Unavailable)??;
        Ok(positions.iter().filter_map(|(name, _)| Key::of_position(table, stream, name)).collect())
    }

    /// Returns the result for each stream.
    async fn import(&self, table: QueueId, streams: &[QueueId]) -> Vec<Result<(), Failure>> {
        let listed = concurrently(streams.iter().map(|stream| self.keys_in(table, *stream)).collect()).await;
        let keys: Vec<&Key> = listed.iter().flatten().flatten().collect();
        let synced = concurrently(keys.iter().map(|key| self.sync(key)).collect()).await;
        let mut failures = HashMap::new();
        for (key, result) in keys.into_iter().zip(synced).filter(|(_, result)| *result != Ok(true)) {
            failures.insert(key.stream, result.err().unwrap_or(Failure::Full));
        }
        let result = |(stream, listed): (&QueueId, &Result<Vec<Key>, Failure>)| match listed {
            // The coordinator holds a lease, so its catalog has every stream whose creation has been acknowledged.
            Err(Failure::Deleted) => Ok(()),
            Err(failure) => Err(*failure),
            Ok(_) => failures.get(stream).map_or(Ok(()), |failure| Err(*failure)),
        };
        streams.iter().zip(&listed).map(result).collect()
    }
}
