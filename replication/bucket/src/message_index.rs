//! Reads the message indexes of many objects concurrently (§7.7). A leader reads each once, so they are not cached.

use bytes::Bytes;
use futures_util::future::join_all;
use warren_replication::archive::Run;
use warren_types::{Index, QueueId};

use crate::cache::Log;
use crate::object::Block;
use crate::{Bucket, BucketError, EntriesKey};

/// The maximum number of concurrent requests of a node, and of objects in one read.
pub(crate) const MAX_REQUESTS: usize = 64;

/// The position of a message index.
struct Place {
    key: EntriesKey,
    block: Block,
}

impl Bucket {
    /// Reads the verified message indexes of consecutive objects of a run, from the one that holds `first`. The result
    /// ends at about `max_bytes`, or before an index that cannot be read. It is empty if the first object has no index.
    ///
    /// # Errors
    /// The first object is missing or damaged, or the bucket is unavailable.
    pub async fn read_message_indexes(
        &self,
        queue: QueueId,
        run: Run,
        first: Index,
        max_bytes: u64,
    ) -> Result<Vec<Bytes>, BucketError> {
        let key = self.key_of(Log { queue, writer: run.writer }, first).await?;
        let Some(place) = self.place(key).await? else { return Ok(Vec::new()) };
        let mut bytes = place.block.size();
        let later_keys = self.keys_after(key, run, (max_bytes / bytes).min(MAX_REQUESTS as u64 - 1) as usize);
        let mut places = vec![place];
        for later in join_all(later_keys.into_iter().map(|key| self.place(key))).await {
            let Ok(Some(place)) = later else { break };
            if bytes >= max_bytes {
                break;
            }
            bytes += place.block.size();
            places.push(place);
        }
        let _memory = self.memory().charge(bytes as usize);
        let mut indexes = Vec::new();
        for result in join_all(places.into_iter().map(|place| self.message_index(place))).await {
            match result {
                Ok(index) => indexes.push(index),
                Err(error) if indexes.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        Ok(indexes)
    }

    /// Up to `limit` of the next objects of a run, as far as the cached listing has them.
    fn keys_after(&self, key: EntriesKey, run: Run, limit: usize) -> Vec<EntriesKey> {
        let cache = self.0.reader.cache.lock();
        let next = |key: &EntriesKey| cache.key(Log::of(key), key.last.next()).filter(|_| key.last < run.last);
        std::iter::successors(next(&key), next).take(limit).collect()
    }

    async fn place(&self, key: EntriesKey) -> Result<Option<Place>, BucketError> {
        let _permit = self.0.reader.index_requests.acquire().await;
        Ok(Block::message_index(&key, &self.header(&key).await?).map(|block| Place { key, block }))
    }

    async fn message_index(&self, Place { key, block }: Place) -> Result<Bytes, BucketError> {
        let _permit = self.0.reader.index_requests.acquire().await;
        let contents = self.get_parts(&key.to_string(), block.bytes.start, &[block.size()]).await?.pop();
        let intact = contents.filter(|contents| block.is_intact(contents));
        intact.ok_or_else(|| BucketError::Damaged(format!("the message index of {key}")))
    }
}
