//! The coordinator's interface to its node. Tests implement it in memory.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use warren_kafka::ErrorCode;
use warren_types::{Epoch, QueueId};

use crate::transaction::Producer;

/// The pending answer of a stream's leader. It reflects everything that was committed before the request.
pub type Pending<T> = BoxFuture<'static, Result<T, Failure>>;

/// Why a request to a stream failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// There was no answer. The request may have taken effect, or may still do so.
    Unavailable,
    /// The stream has been deleted.
    Deleted,
    /// The stream has seen a later epoch of the producer, or the end of the transaction.
    Fenced,
    /// The stream has too many positions or open transactions.
    Full,
}

impl From<Failure> for ErrorCode {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Unavailable => Self::COORDINATOR_NOT_AVAILABLE,
            Failure::Deleted => Self::UNKNOWN_TOPIC_OR_PARTITION,
            Failure::Fenced => Self::INVALID_PRODUCER_EPOCH,
            Failure::Full => Self::POLICY_VIOLATION,
        }
    }
}

/// A named position of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The next offset to read.
    pub offset: u64,
    /// The client's metadata.
    pub metadata: Bytes,
    /// When it was stored, in milliseconds since 1970. Writes ignore this field.
    #[serde(skip)]
    pub time: u64,
    /// The hash of the user whose share of the stream's names a new position takes; 0 if unknown. Only writes use it.
    #[serde(skip)]
    pub user: u32,
}

/// A transaction that is open in one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct OpenTransaction {
    /// Its producer.
    pub producer: Producer,
    /// The offset of its first record, if it has one.
    pub first: Option<u64>,
}

/// One period in which a node leads a coordinator stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Term {
    /// The coordinator stream.
    pub stream: QueueId,
    /// The epoch of its leader.
    pub epoch: Epoch,
}

/// The catalog and the streams of the cluster. Any node reaches any stream.
pub trait Cluster: Send + Sync + 'static {
    /// The time in milliseconds since 1970.
    fn now(&self) -> u64;

    /// The coordinator stream of a virtual host, if it has one.
    fn coordinator_stream(&self, vhost: &str) -> Option<QueueId>;

    /// The current term, if this node leads the virtual host's coordinator stream and holds a lease.
    fn term(&self, vhost: &str) -> Option<Term>;

    /// Whether no successor of the term had begun when this was called. Unlike [`Self::term`], it does not rely on a lease.
    fn confirm_term<'a>(&'a self, vhost: &'a str, term: Term) -> BoxFuture<'a, Result<bool, Failure>> {
        // A node sends requests to the leader in its own catalog. If the catalog still has this term after the answer,
        // this node's leader gave the answer. A read succeeds only at a leader that had no successor when it began.
        let read = self.position(term.stream, Bytes::from_static(b"?"));
        Box::pin(async move { read.await.map(|_| self.term(vhost) == Some(term)) })
    }

    /// The names of all virtual hosts.
    fn vhosts(&self) -> Vec<String>;

    /// Whether all nodes maintain the index of offsets.
    fn supports_index(&self) -> bool;

    /// The streams of a virtual host that clients can read.
    fn streams(&self, vhost: &str) -> Vec<QueueId>;

    /// Checks in the catalog that a stream has a leader.
    ///
    /// # Errors
    /// [`Failure::Deleted`] if there is no such stream, or else [`Failure::Unavailable`].
    fn check_leader(&self, stream: QueueId) -> Result<(), Failure>;

    /// The streams that this node leads and that clients can write to.
    fn led_streams(&self, vhost: &str) -> Vec<QueueId>;

    /// Reads a position.
    fn position(&self, stream: QueueId, name: Bytes) -> Pending<Option<Position>>;

    /// Reads the positions whose names begin with the prefix.
    fn positions(&self, stream: QueueId, prefix: Bytes) -> Pending<Vec<(Bytes, Position)>>;

    /// Whether the position exists, and no Kafka group has ever committed it.
    fn is_foreign(&self, stream: QueueId, name: Bytes) -> Pending<bool>;

    /// The number of positions and the bytes of their metadata, if the stream can tell without listing them.
    fn totals(&self, _stream: QueueId) -> Pending<Option<(u64, u64)>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Stores or removes a position if its offset is `expected`, where `None` stands for no position. Returns whether
    /// it was. A request that is repeated after a failover can return `false` although it took effect.
    fn swap(&self, stream: QueueId, name: Bytes, expected: Option<u64>, new: Option<Position>) -> Pending<bool>;

    /// Lets the producer append to the stream within the transaction of this number. Idempotent.
    fn begin(&self, stream: QueueId, producer: Producer, number: u64) -> Pending<()>;

    /// Ends the transaction of this number, and fences lower epochs of the producer. Idempotent.
    fn end(&self, stream: QueueId, producer: Producer, number: u64, commit: bool) -> Pending<()>;

    /// The unfinished transactions in the stream.
    fn open_transactions(&self, stream: QueueId) -> Pending<Vec<OpenTransaction>>;

    /// Reports that a record of a coordinator stream cannot be decoded.
    fn report_unreadable(&self, stream: QueueId, text: String);
}
