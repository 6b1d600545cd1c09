//! Errors of backups and restores.

use warren_broker::operations::alarm::Blocked;
use warren_broker::storage::backup::FormatError;
use warren_catalog::Refusal;
use warren_service::PeerError;

/// Why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The requested virtual host does not exist.
    #[error(transparent)]
    UnknownVhost(Refusal),
    /// The requested queue does not exist.
    #[error("no queue '{name}' in vhost '{vhost}'")]
    UnknownQueue {
        /// The queue's virtual host.
        vhost: String,
        /// The queue's name.
        name: String,
    },
    /// This node cannot confirm that its catalog is current.
    #[error("cannot take a backup: this node cannot reach a majority of the nodes")]
    NoMajority,
    /// The named node did not deliver its snapshot.
    #[error("cannot take a backup: {0} {1}")]
    Node(String, ReadError),
    /// The snapshots of the nodes never overlapped.
    #[error("cannot take a backup: the nodes respond too slowly for a consistent snapshot")]
    TooSlow,
    /// The backup's plan cannot be encoded.
    #[error(transparent)]
    Plan(serde_json::Error),
    /// The named queue has no leader.
    #[error("queue '{0}' is unavailable: it has no leader")]
    NoLeader(String),
    /// The named queue is in a failover.
    #[error("queue '{0}' is unavailable: its leader is changing")]
    LeaderChanging(String),
    /// The leader of the named queue did not answer.
    #[error("queue '{0}' is unavailable: its leader {1}")]
    LeaderUnreachable(String, PeerError),
    /// An alarm blocks publishers.
    #[error(transparent)]
    Blocked(#[from] Blocked),
    /// A record to restore is corrupt.
    #[error("a message cannot be read: {0}")]
    Corrupt(#[from] FormatError),
    /// A record to restore is not a message.
    #[error("expected messages only")]
    NotAMessage,
    /// A stream's producers and positions were not stored.
    #[error("cannot restore producers and stored offsets: the queue must be a stream, and all nodes must be upgraded")]
    StateRefused,
    /// The backup has a state that some nodes cannot store.
    #[error("cannot restore delivery counts, retry delays and deduplication keys: all nodes must be upgraded")]
    NotUpgraded,
    /// A queue's deduplication keys were not stored.
    #[error("cannot restore deduplication keys: the queue was deleted, or this site is a standby")]
    KeysRefused,
    /// The input of a restore ends inside a record.
    #[error("the last message is not complete")]
    Truncated,
}

/// Why the records of one node cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The request to the node failed.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// A record is corrupt.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The first record is missing.
    #[error("did not start reading its queues")]
    NotStarted,
    /// The last record is missing.
    #[error("a node stopped before it had read all of its queues")]
    Incomplete,
}
