//! The archiver's view of the queues that this node leads (§7.1).

use bytes::Bytes;
use warren_bucket::Bucket;
use warren_replication::archive::{ArchivedCheckpoint, Change};
use warren_replication::record;
use warren_shard::message_index::IndexBuilder;
use warren_shard::step::{ArchiveProgress, Input};
use warren_types::{Epoch, Index, QueueId};

use super::mailbox::Mail;
use super::{Shards, clock};

/// The maximum number of queues whose progress a shard reports between two turns.
const MAX_REPORTS: usize = 500;

impl Shards {
    /// This node's bucket, if it has one.
    #[must_use]
    pub fn bucket(&self) -> Option<&Bucket> {
        self.inner.offloaded.bucket()
    }

    /// The progress of all queues that may have changed between the last call and this one. `None` means that a queue
    /// of an earlier report is no longer led here, or has neither an archive nor a policy for one. Each change is
    /// reported once, so the future must not be cancelled.
    pub async fn archive_changes(&self) -> Vec<(QueueId, Option<ArchiveProgress>)> {
        let mut changes = Vec::new();
        for mailbox in &self.inner.mailboxes {
            let changed = mailbox.inspect(|shard| Some(shard.take_archive_changes())).await.unwrap_or_default();
            for queues in changed.chunks(MAX_REPORTS).map(<[_]>::to_vec) {
                let reports = mailbox.inspect(|shard| {
                    Some(queues.into_iter().map(|queue| (queue, shard.archive_progress(queue))).collect::<Vec<_>>())
                });
                changes.extend(reports.await.unwrap_or_default());
            }
        }
        changes
    }

    /// See [`warren_shard::Shard::archive_progress`].
    pub async fn archive_progress(&self, queue: QueueId) -> Option<ArchiveProgress> {
        self.of(queue).inspect(move |shard| shard.archive_progress(queue)).await
    }

    /// At least one and about `max_bytes` of consecutive entries from `first` on, which are committed and verified.
    /// `None` unless this node leads the queue in this epoch, and its store has `first` intact.
    pub async fn archive_entries(
        &self,
        queue: QueueId,
        epoch: Epoch,
        first: Index,
        max_bytes: usize,
    ) -> Option<Vec<Bytes>> {
        let stored_log = || self.of(queue).inspect(move |shard| shard.peek_led(queue, epoch, |it| it.stored_log()));
        let log = stored_log().await.filter(|log| log.base < first)?;
        let last = log.commit.min(log.durable);
        let mut entries = self.read_log(queue, log, move |mut reader| reader.read(first, max_bytes)).await?;
        entries.retain(|entry| record::position(entry).is_ok_and(|position| position.index <= last));
        // After an unclean election, the store may hold another leader's entries at these indexes.
        stored_log().await?;
        (!entries.is_empty()).then_some(entries)
    }

    /// Starts the message index for a queue's next object. `None` if its objects have none.
    pub async fn archive_index(&self, queue: QueueId) -> Option<IndexBuilder> {
        let request = self.of(queue).inspect(move |shard| shard.archive_index(queue)).await?;
        Some(IndexBuilder::new(&request, warren_convert::CODEC))
    }

    /// A checkpoint of the committed state. `None` unless this node leads the queue in this epoch, and may archive it.
    pub async fn archive_checkpoint(&self, queue: QueueId, epoch: Epoch) -> Option<(ArchivedCheckpoint, Bytes)> {
        self.of(queue).inspect(move |shard| shard.peek_led(queue, epoch, |it| it.archive_checkpoint(clock()))?).await
    }

    /// Proposes a change of a queue's archive. It may be ignored, so only the progress shows whether it took effect.
    pub fn change_archive(&self, queue: QueueId, epoch: Epoch, change: Change) {
        self.of(queue).put(Mail::Input(Input::Archive(queue, epoch, change)));
    }
}
