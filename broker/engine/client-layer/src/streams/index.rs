//! The interface to the index in which Kafka's groups look up their offsets. A position that is written by any other way
//! must reach it too.

use std::pin::Pin;
use std::sync::Arc;

use super::QueueId;
use crate::clients::Clients;

/// Whether the index has been updated in time.
pub type Indexed = Pin<Box<dyn Future<Output = bool> + Send>>;

/// Keeps the index of a virtual host's positions up to date.
pub trait PositionIndex: Send + Sync {
    /// Makes the index and a stream agree on the position with this name, or on all positions.
    fn follow(&self, clients: &Arc<Clients>, vhost: &str, stream: QueueId, name: Option<&[u8]>) -> Indexed;
}

impl Clients {
    /// Sets the index. Only the first call has an effect.
    pub fn set_position_index(&self, index: Box<dyn PositionIndex>) {
        _ = self.position_index.set(index);
    }

    /// Makes one position of a stream, or all, visible to Kafka's groups. Returns whether that is certain.
    pub async fn index_positions(self: &Arc<Self>, stream: QueueId, name: Option<&[u8]>) -> bool {
        let Some((index, vhost)) = self.position_index.get().zip(self.indexed_vhost(stream)) else { return true };
        index.follow(self, &vhost, stream, name).await
    }

    /// The virtual host of a stream, if Kafka's groups have been used there.
    pub(super) fn indexed_vhost(&self, stream: QueueId) -> Option<String> {
        let catalog = self.broker.catalog();
        let vhost = &catalog.queue(stream).filter(|queue| queue.is_stream())?.vhost;
        catalog.coordinator_stream(vhost).map(|_| vhost.clone())
    }
}
