//! Loads the replicas of queues from the store at startup, and verifies each entry that it reads. The store recovers up
//! to a complete commit, so it never contains a partial entry. An entry that fails verification is therefore damaged
//! rather than torn (§5.5), and the replica fetches it from the other replicas (§5.4).

use warren_replication::recovery::{Recovery, RecoveryError};
use warren_replication::replica::Replica;
use warren_replication::settings::Settings;
use warren_store::{LogStore, StoreError};
use warren_types::{Damage, Process, QueueId};

/// A queue's stored data is readable, but is not a log that this version understands.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node's replica is corrupt: {0}. Move the data directory away and start the node with an empty one; \
     it fetches its queues from their other replicas"
)]
pub struct RecoveryFailure(#[from] RecoveryError);

/// Loads the queues sequentially, and passes each replica to `found`.
pub(super) fn replicas(
    store: &dyn LogStore,
    me: Process,
    settings: &Settings,
    mut found: impl FnMut(QueueId, Replica),
) -> Result<(), super::StartError> {
    for stored in store.recover()? {
        let mut recovery = Recovery::new(stored.queue, stored.epoch, stored.checkpoint)
            .map_err(RecoveryFailure)?
            .received(stored.received, stored.unsynced);
        let mut failure = None;
        let streamed = store.entries(stored.queue, recovery.first_to_verify(), &mut |index, entry| {
            recovery.push(index, entry).map_err(|error| {
                let reason = error.to_string();
                failure = Some(error);
                StoreError::Damaged { queue: stored.queue, index, reason }
            })
        });
        if let Some(error) = failure {
            return Err(RecoveryFailure(error).into());
        }
        streamed?;
        let replica = Replica::new(me, recovery, settings.clone());
        if let Some(Damage { entry, .. }) = replica.damage().filter(|damage| !damage.unsynced) {
            tracing::error!(queue = %stored.queue, %entry, "an entry of this node's replica is corrupt");
        }
        found(stored.queue, replica);
    }
    Ok(())
}
