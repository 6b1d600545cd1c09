//! Uploads a queue's checkpoint and entries, and records them in its log (§7.1).

use std::ops::Range;

use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use warren_bucket::{BucketError, Object, ObjectBuilder};
use warren_replication::archive::Change;
use warren_replication::record;
use warren_shard::message_index::IndexBuilder;
use warren_shard::step::ArchiveProgress;
use warren_types::Index;

use crate::host::Host;
use crate::job::{Failure, Job};
use crate::tracker::{Goal, IMMEDIATELY, checkpoint_due, checkpoint_time, fills_object};

/// After this many objects, a queue waits behind the others that are due.
const MAX_OBJECTS: usize = 8;
const READ_BYTES: u64 = 1 << 20;
/// The memory that an object gets beyond twice its estimated size.
const SPARE_BYTES: u64 = 512 << 10;

/// An object that is being written.
struct StartedUpload {
    task: AbortOnDropHandle<Result<(), BucketError>>,
    /// The object's last entry.
    last: Index,
    /// The change that records the object in the log.
    change: Change,
}

impl<H: Host> Job<H> {
    /// Does the work that is due. Unless `flush` is set, entries that do not fill an object may be left for later.
    pub(crate) async fn upload(&mut self, flush: bool) -> Result<(), Failure> {
        let settings = self.context.settings;
        let mut now = self.context.host.now();
        let mut progress = self.progress().await?;
        if progress.is_archiving && !progress.has_unarchived_changes && !self.leadership.is_end_checked {
            return self.check_idle(progress).await;
        }
        progress = self.check_inherited(progress).await?;
        if progress.archive.is_none() {
            self.leadership.whole_log_since.get_or_insert(progress.pauses);
        }
        let is_full = fills_object(&progress, &settings);
        let is_periodic = checkpoint_due(&progress, now, &settings).is_some_and(|due| due <= now);
        let uploads_entries = progress.is_archiving && (flush || is_full || is_periodic);
        if is_periodic || uploads_entries && self.leadership.needs_checkpoint(&progress) {
            self.upload_checkpoint(&progress).await?;
            now = self.context.host.now();
            progress = self.progress().await?;
        }
        if uploads_entries {
            if self.leadership.viable_checkpoint(&progress).is_none() {
                return Err(Failure::Unreadable(progress.unarchived.start.before()));
            }
            let [oldest, newest] = self.leadership.goals;
            let goal = Goal { time: now, end: progress.unarchived.end };
            self.leadership.goals = [oldest.or(newest), Some(goal)];
            match self.upload_entries(&progress, flush).await {
                Err(Failure::Compacted) => self.restart_archive().await?,
                result => result?,
            }
        } else if let Some(before) = progress.archive.filter(|_| progress.can_offload) {
            self.commit(Change::Offload, |archive| archive.version > before.version).await?;
        }
        Ok(())
    }

    /// Has the next jobs upload a stream from the start of its log. Its unarchived entries may lack the tombstones of
    /// records that the bucket has (§7.2 †).
    async fn restart_archive(&mut self) -> Result<(), Failure> {
        let progress = self.progress().await?;
        self.rewind(&progress).await?;
        let queue = self.context.host.describe(self.queue);
        tracing::info!("compaction has changed unarchived entries of {queue}, so its local log is uploaded again");
        Ok(())
    }

    async fn upload_checkpoint(&mut self, before: &ArchiveProgress) -> Result<(), Failure> {
        let context = &self.context;
        let unreserved = context.unreserved_checkpoints.acquire().await;
        let taken = context.host.checkpoint(self.queue, self.leadership.epoch).await;
        let (checkpoint, contents) = taken.ok_or(Failure::Interrupted)?;
        let memory = context.reserve(contents.len() as u64).await?;
        drop(unreserved);
        context.bucket.put_checkpoint(self.queue, self.leadership.writer, checkpoint, contents).await?;
        drop(memory);
        self.commit(Change::Checkpointed(checkpoint), |archive| archive.checkpoint == Some(checkpoint)).await?;

        let leadership = &mut self.leadership;
        if let Some(archive) = &before.archive {
            // Only a listing shows when the checkpoints of earlier writers expire.
            let is_inherited = leadership.checkpointed_bytes.is_none() && !archive.runs.is_empty();
            let due = if is_inherited {
                IMMEDIATELY
            } else {
                checkpoint_time(&checkpoint).plus(context.settings.retention())
            };
            leadership.sweep_at = Some(leadership.sweep_at.map_or(due, |earlier| earlier.min(due)));
        }
        leadership.checkpointed_bytes = Some(before.archive.as_ref().map_or(0, |archive| archive.uploaded_bytes));
        Ok(())
    }

    /// Encodes the next object while up to two earlier ones are being written, and commits them in order.
    async fn upload_entries(&self, progress: &ArchiveProgress, flush: bool) -> Result<(), Failure> {
        let (started, mut uploads) = mpsc::channel(2);
        let object_size = self.context.settings.object_size;
        let encode = async move {
            let mut entries = progress.unarchived.clone();
            let mut bytes = progress.unarchived_bytes;
            let mut limit = object_size.min(bytes.saturating_mul(2).saturating_add(SPARE_BYTES));
            for nth in 0..MAX_OBJECTS {
                if entries.is_empty() || nth > 0 && !flush && bytes < object_size {
                    break;
                }
                let slot = started.reserve().await.map_err(|_| Failure::Interrupted)?;
                let memory = self.context.reserve(limit).await?;
                let object = match self.encode(entries.clone(), limit).await {
                    // The earlier objects are still worth committing. The next job reports the failure.
                    Err(_) if nth > 0 => break,
                    result => result?,
                };
                let last = object.key.last;
                let change = object.uploaded();
                let bucket = self.context.bucket.clone();
                entries.start = last.next();
                bytes = bytes.saturating_sub(object.bytes);
                limit = object_size;
                let upload = tokio::spawn(warren_tasks::inherited(async move {
                    let _memory = memory;
                    bucket.put_entries(object).await
                }));
                slot.send(StartedUpload { task: AbortOnDropHandle::new(upload), last, change });
            }
            Ok::<_, Failure>(())
        };
        let commit = async {
            while let Some(StartedUpload { task, last, change }) = uploads.recv().await {
                task.await.map_err(|_| Failure::Interrupted)??;
                self.commit(change, |archive| archive.end >= last).await?;
            }
            Ok(())
        };
        tokio::try_join!(encode, commit).map(drop)
    }

    /// Encodes the first of these entries, until they reach `limit` bytes.
    async fn encode(&self, Range { start: first, end }: Range<Index>, limit: u64) -> Result<Object, Failure> {
        let mut builder = ObjectBuilder::new(self.queue, self.leadership.writer, first);
        let mut index = self.context.host.message_index(self.queue).await;
        let mut lacks_messages = false;
        while builder.next_index() < end && builder.bytes() < limit {
            let next = builder.next_index();
            let max_bytes = READ_BYTES.min(limit - builder.bytes()) as usize;
            let entries = self.context.host.entries(self.queue, self.leadership.epoch, next, max_bytes).await;
            lacks_messages |= entries.iter().flatten().any(record::lacks_messages);
            let append = warren_tasks::spawn_blocking(move || {
                // An object has an entry for every index.
                for entry in entries.iter().flatten().flat_map(|entry| record::split(entry, next)) {
                    if builder.bytes() >= limit || builder.push_verified(&entry).is_err() {
                        break;
                    }
                    // The entries are worth uploading even without an index.
                    if let Some(index_builder) = &mut index
                        && index_builder.push(&entry).is_err()
                    {
                        index = None;
                    }
                }
                (builder, index)
            });
            (builder, index) = append.await.map_err(|_| Failure::Interrupted)?;
            if builder.next_index() == next {
                break;
            }
        }
        if lacks_messages {
            // The progress must be newer than the reads, so that it counts any pause in which the entries have changed.
            let progress = self.progress().await?;
            if progress.is_stream && self.leadership.whole_log_since != Some(progress.pauses) {
                return Err(Failure::Compacted);
            }
        }
        builder.finish_with_index(index.map(IndexBuilder::finish)).ok_or(Failure::Unreadable(first))
    }
}
