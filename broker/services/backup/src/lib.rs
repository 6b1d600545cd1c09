//! Backups: a consistent snapshot of messages and definitions, and the restore of its messages. The commands
//! `warren backup` and `warren restore` manage the files.
//!
//! The node that receives the request coordinates a snapshot of all nodes at one instant. A restore publishes each
//! message directly to its queue with its original position, so duplicates are dropped as on links between sites (§4.8).
//! The envelope also carries the message's original time and saved state, which the leader stores in the same entry.
//! Offsets that compaction has emptied travel as placeholders.
//!
//! The module `archive` reads the same records from a bucket, for any past time.

mod archive;
mod error;
mod restore;
mod save;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use warren_message::RemoteQueue;
use warren_service::{BoxFuture, Cluster, PeerError};
use warren_types::{NodeId, QueueId};

pub use archive::{ArchiveError, PartRequest, QueueRequest, RestorePoints};
pub use error::{BackupError, ReadError};
pub use restore::{Restore, RestoreRequest, RestoredRanges, find_queue};
pub use save::{Scope, Share, send_chunk};

/// Encoded backup records, in chunks of any size.
pub type Chunks = Pin<Box<dyn Stream<Item = Result<Bytes, PeerError>> + Send>>;

/// The stored messages of the queues that this node leads.
pub trait QueueStore: Send + Sync {
    /// Reads a snapshot of these queues as backup records. No write completes on this node for `hold`.
    fn read(&self, queues: Vec<QueueId>, hold: Duration) -> mpsc::Receiver<Bytes>;

    /// The positions in `source` whose messages `queue` has received. `None` unless this node leads it.
    fn restored(&self, queue: QueueId, source: RemoteQueue) -> BoxFuture<'_, Option<Vec<Range<u64>>>>;
}

/// Requests to the backup service of other nodes, on behalf of one user.
pub trait Peers: Send + Sync {
    /// Calls [`Backups::read_share`] on a node.
    fn read_share(&self, node: NodeId, share: &Share) -> Chunks;

    /// Calls [`Backups::restored`] on a node.
    fn restored<'a>(
        &'a self,
        node: NodeId,
        request: &'a RestoreRequest,
    ) -> BoxFuture<'a, Result<RestoredRanges, PeerError>>;
}

/// The backup service of one node.
#[derive(Clone)]
pub struct Backups {
    cluster: Arc<dyn Cluster>,
    store: Arc<dyn QueueStore>,
    points: Option<RestorePoints>,
}

impl Backups {
    /// Creates the service. It has no background task.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, store: Arc<dyn QueueStore>) -> Self {
        Self { cluster, store, points: None }
    }

    /// Enables restores from the node's bucket.
    #[must_use]
    pub fn with_archive(self, points: RestorePoints) -> Self {
        Self { points: Some(points), ..self }
    }
}
