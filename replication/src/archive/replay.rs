//! Derives a queue's past state from an archived checkpoint and the entries after it.

use bytes::Bytes;
use warren_types::QueueId;

use crate::checkpoint::{Checkpoint, CheckpointError};
use crate::queue_state::QueueState;
use crate::record::Entry;

/// A queue's state while archived entries are applied to it. The default is the state before the first entry.
#[derive(Debug, Default)]
pub struct Replay {
    state: QueueState,
}

impl Replay {
    /// Starts at a checkpoint of [`Replica::archive_checkpoint`](crate::Replica::archive_checkpoint).
    ///
    /// # Errors
    /// The checkpoint is damaged, of an unknown version, or of another queue.
    pub fn new(queue: QueueId, checkpoint: &Bytes) -> Result<Self, CheckpointError> {
        Ok(Self { state: Checkpoint::decode(queue, checkpoint)?.queue_state })
    }

    /// Applies the next entry.
    pub fn apply(&mut self, entry: &Entry) {
        self.state.apply(entry, None);
    }

    /// The state after the last applied entry.
    #[must_use]
    pub fn state(&self) -> &QueueState {
        &self.state
    }
}
