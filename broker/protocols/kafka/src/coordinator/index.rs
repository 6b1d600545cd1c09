//! Lets other protocols, the HTTP API and restores update the index of groups' offsets.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use warren_client_layer::Clients;
use warren_client_layer::streams::{Indexed, PositionIndex, QueueId};
use warren_coordinator::OffsetIndex;

use super::cluster::Node;

/// Holds the node's access to the index only while it is in use, because that refers to the client layer in turn.
#[derive(Default)]
struct Follower(Mutex<Weak<OffsetIndex>>);

impl PositionIndex for Follower {
    fn follow(&self, clients: &Arc<Clients>, vhost: &str, stream: QueueId, name: Option<&[u8]>) -> Indexed {
        let mut shared = self.0.lock();
        let create = || OffsetIndex::new(Arc::new(Node::new(Arc::clone(clients))));
        let index = shared.upgrade().unwrap_or_else(create);
        *shared = Arc::downgrade(&index);
        let Some(name) = name else {
            let vhost = vhost.to_owned();
            return Box::pin(async move { index.follow_all(&vhost, stream).await });
        };
        Box::pin(index.follow(vhost, stream, name))
    }
}

/// Makes the offsets that are stored through this node visible to Kafka's groups. Nodes without a Kafka listener need
/// this too.
pub fn index_offsets(clients: &Clients) {
    clients.set_position_index(Box::<Follower>::default());
}
