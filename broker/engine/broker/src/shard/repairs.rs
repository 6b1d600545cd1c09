//! Connects the readers of logs to the replicas, which repair what the readers find.

use warren_replication::replica::StoredLog;
use warren_shard::step::Input;
use warren_types::{Position, QueueId};

use super::Shards;
use super::mailbox::Mail;
use crate::storage::integrity::Repairs;
use crate::storage::offloaded::OffloadedReader;

impl Shards {
    /// The queues that have a replica on this node, in no particular order.
    pub async fn replicas(&self) -> Vec<QueueId> {
        let mut queues = Vec::new();
        for mailbox in &self.inner.mailboxes {
            queues
                .extend(mailbox.inspect(|shard| Some(shard.replicas().collect::<Vec<_>>())).await.unwrap_or_default());
        }
        queues
    }
}

impl Repairs for Shards {
    fn stored_log(&self, queue: QueueId) -> Option<StoredLog> {
        let (answer, answered) = std::sync::mpsc::sync_channel(1);
        self.of(queue).put(Mail::Inspect(Box::new(move |shard| drop(answer.send(shard.stored_log(queue))))));
        answered.recv().ok()?
    }

    fn entry_damaged(&self, queue: QueueId, position: Position) {
        self.of(queue).put(Mail::Input(Input::EntryDamaged(queue, position)));
    }

    fn checkpoint_damaged(&self, queue: QueueId) {
        self.of(queue).put(Mail::Input(Input::CheckpointDamaged(queue)));
    }

    fn offloaded(&self) -> Option<&OffloadedReader> {
        Some(&self.inner.offloaded)
    }

    fn name(&self, queue: QueueId) -> String {
        self.inner.catalog.name(queue)
    }
}
