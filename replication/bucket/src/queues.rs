//! Writes and lists the objects of queues. Listings ignore keys that Warren did not create.

use bytes::Bytes;
use warren_buffer::crc32c;
use warren_replication::archive::{ArchivedCheckpoint, WriterId};
use warren_types::{Index, QueueId};

use crate::{Bucket, BucketError, CheckpointKey, EntriesKey, Object, blocking, keys};

impl Bucket {
    /// Uploads entries.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub async fn put_entries(&self, object: Object) -> Result<(), BucketError> {
        self.put_parts(&object.key.to_string(), object.parts).await
    }

    /// Uploads an encoded checkpoint.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub async fn put_checkpoint(
        &self,
        queue: QueueId,
        writer: WriterId,
        checkpoint: ArchivedCheckpoint,
        contents: Bytes,
    ) -> Result<CheckpointKey, BucketError> {
        let key = CheckpointKey { queue, writer, checkpoint, checksum: checksum(contents.clone()).await? };
        self.put(&key.to_string(), contents).await?;
        Ok(key)
    }

    /// Reads an encoded checkpoint.
    ///
    /// # Errors
    /// The object is missing or does not match its key, or the bucket is unavailable.
    pub async fn get_checkpoint(&self, key: &CheckpointKey) -> Result<Bytes, BucketError> {
        let contents = self.get(&key.to_string()).await?;
        if checksum(contents.clone()).await? != key.checksum {
            return Err(BucketError::Damaged(key.to_string()));
        }
        Ok(contents)
    }

    /// The writers that have a directory for a queue under this cluster ID, including deposed ones.
    ///
    /// # Errors
    /// The bucket is unavailable.
    pub async fn writers(&self, cluster: u64, queue: QueueId) -> Result<Vec<WriterId>, BucketError> {
        let names = self.directories(&keys::queue_directory(cluster, queue)).await?;
        let nonces = names.iter().filter_map(|name| u64::from_str_radix(name, 16).ok());
        Ok(nonces.map(|nonce| WriterId { cluster, nonce }).collect())
    }

    /// A writer's checkpoints, oldest first.
    ///
    /// # Errors
    /// The bucket is unavailable.
    pub async fn checkpoints(&self, queue: QueueId, writer: WriterId) -> Result<Vec<CheckpointKey>, BucketError> {
        let listed = self.list(&keys::checkpoints_directory(queue, writer)).await?;
        Ok(listed.iter().filter_map(|object| CheckpointKey::parse(&object.key)).collect())
    }

    /// The first `limit` of a writer's objects that end at `from` or later, ordered by their last entries.
    ///
    /// # Errors
    /// The bucket is unavailable.
    pub async fn objects(
        &self,
        queue: QueueId,
        writer: WriterId,
        from: Index,
        limit: usize,
    ) -> Result<Vec<EntriesKey>, BucketError> {
        let directory = keys::entries_directory(queue, writer);
        let mut after = format!("{directory}/{from:020}");
        let mut found = Vec::new();
        loop {
            let wanted = limit - found.len();
            let listed = self.list_after(&directory, &after, wanted).await?;
            found.extend(listed.iter().filter_map(|object| EntriesKey::parse(&object.key)));
            match listed.last() {
                Some(last) if listed.len() == wanted && found.len() < limit => after.clone_from(&last.key),
                _ => return Ok(found),
            }
        }
    }
}

async fn checksum(contents: Bytes) -> Result<u32, BucketError> {
    blocking(move || crc32c(&contents)).await
}
