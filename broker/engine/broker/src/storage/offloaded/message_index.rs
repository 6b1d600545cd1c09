//! Reads message indexes for a queue's leader (§7.7). If an object has no suitable index, its entries yield one.

use std::time::Duration;

use bytes::Bytes;
use warren_bucket::BucketError;
use warren_convert::CODEC;
use warren_replication::archive::Run;
use warren_replication::replica::StoredLog;
use warren_shard::message_index::{IndexBuilder, IndexRequest};
use warren_types::{Index, QueueId};

use super::{Contents, Downloaded, OffloadedError, OffloadedReader, Place, of_log};

/// The approximate size of a result, which a shard processes in one turn.
const RESULT_BYTES: usize = 1 << 20;
/// The size of one read of entries.
const READ_BYTES: usize = 1 << 20;
/// The maximum number of such reads for one result.
const MAX_READS: usize = 16;

/// A read of the message indexes of a run from the entry `first` on.
pub(crate) struct IndexRead {
    pub(crate) queue: QueueId,
    pub(crate) log: StoredLog,
    pub(crate) run: Run,
    pub(crate) first: Index,
    pub(crate) request: IndexRequest,
}

impl OffloadedReader {
    /// Waits at most `wait`. The result is empty if the first entry has no suitable index, but is still local.
    pub(crate) async fn read_indexes(&self, read: IndexRead, wait: Duration) -> Downloaded {
        let place =
            Place { queue: read.queue, writer: read.run.writer, first: read.first, contents: Contents::MessageIndexes };
        self.await_download(place, Box::pin(self.clone().download_indexes(read)), wait).await
    }

    async fn download_indexes(self, read: IndexRead) -> Downloaded {
        let IndexRead { queue, run, first, .. } = read;
        let indexes = match self.bucket_for(first)?.read_message_indexes(queue, run, first, RESULT_BYTES as u64).await {
            Ok(indexes) => indexes,
            // The entries may be intact, or in an overlapping object. Otherwise their read reports the loss.
            Err(BucketError::Missing(_) | BucketError::Damaged(_)) => Vec::new(),
            Err(error) => return Err(self.failure(first, &error)),
        };
        let position = indexes.first().and_then(|index| read.request.position(index, first));
        if position.is_some_and(|position| !read.log.contradicts(position)) {
            Ok(indexes)
        } else if read.log.offloaded.contains(&first) {
            Ok(vec![self.derive_index(read).await?])
        } else {
            Ok(Vec::new())
        }
    }

    /// Builds an index from at least one entry.
    async fn derive_index(&self, read: IndexRead) -> Result<Bytes, OffloadedError> {
        let IndexRead { queue, log, run, first, request } = read;
        let mut builder = IndexBuilder::new(&request, CODEC);
        let mut next = first;
        for _ in 0..MAX_READS {
            let downloaded = self.download(queue, run, next, READ_BYTES).await;
            let entries = match downloaded.and_then(|entries| of_log(&log, next, entries)) {
                // The next read reports the failure, if the leader needs those entries.
                Err(_) if next > first => break,
                result => result?,
            };
            let count = entries.len() as u64;
            let append = move || entries.iter().try_for_each(|entry| builder.push(entry)).map(|()| builder);
            builder = warren_tasks::spawn_blocking(append)
                .await
                .map_err(|error| OffloadedError::Unavailable(error.to_string()))?
                .map_err(|error| OffloadedError::Lost(next, error.to_string()))?;
            next = Index(next.0 + count);
            if next > run.last || next >= log.offloaded.end || builder.bytes() >= RESULT_BYTES {
                break;
            }
        }
        Ok(builder.finish())
    }
}
