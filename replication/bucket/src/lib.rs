//! The bucket that holds the archives of queues (§7): an S3-compatible service or a directory.
//!
//! - `open.rs`, `credentials.rs`, `container.rs`, `http.rs` and `directory.rs`: access to each kind of bucket
//! - `requests.rs` and `body.rs`: untyped objects, with timeouts and verified writes
//! - `probe.rs`: the test of the permissions
//! - `keys.rs`, `object.rs` and `queues.rs`: the entries and checkpoints of queues
//! - `reader.rs` and `cache.rs`: range reads with read-ahead
//! - `message_index.rs`: reads of the message indexes at the ends of objects

mod body;
mod cache;
mod container;
mod credentials;
mod directory;
mod http;
pub mod keys;
mod message_index;
mod object;
mod open;
mod probe;
mod queues;
mod reader;
mod requests;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::fmt;
use std::sync::Arc;

use object_store::ObjectStore;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_memory::Pool;

pub use keys::{CheckpointKey, EntriesKey};
pub use object::{Object, ObjectBuilder};
pub use open::BucketSettings;
pub use probe::ProbeError;
pub use requests::Listed;

/// A handle of a bucket. Its clones share connections, the cache and the counters.
#[derive(Clone)]
pub struct Bucket(Arc<Inner>);

struct Inner {
    url: String,
    backend: Backend,
    store: Box<dyn ObjectStore>,
    counters: Mutex<Counters>,
    reader: reader::Reader,
}

enum Backend {
    S3,
    Directory(directory::Directory),
    Memory { is_reachable: Box<dyn Fn() -> bool + Send + Sync> },
}

impl Bucket {
    /// The configured URL, which contains no credentials.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.0.url
    }

    /// The pool for the bucket's data in memory. Reads use up to half of it, and leave the rest to uploads.
    #[must_use]
    pub fn memory(&self) -> &Pool {
        &self.0.reader.memory
    }

    /// The use of the bucket since it was opened.
    #[must_use]
    pub fn counters(&self) -> Counters {
        *self.0.counters.lock()
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bucket").field(&self.0.url).finish()
    }
}

/// Counts operations on a bucket. An operation counts once, even if it takes several pages or immediate retries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// Writes.
    pub puts: u64,
    /// Reads, including those that verify a write.
    pub gets: u64,
    /// Listings.
    pub lists: u64,
    /// Deletions, each of up to 1,000 objects.
    pub deletes: u64,
    /// The operations that failed, except for reads of absent objects.
    pub errors: u64,
    /// The bytes that were written.
    pub written_bytes: u64,
    /// The bytes that were read, without those that verify a write.
    pub read_bytes: u64,
}

/// The failure of an operation on a bucket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The bucket responded, and does not have the object.
    #[error("missing from the bucket: {0}")]
    Missing(String),
    /// The object does not have the contents that were written.
    #[error("damaged in the bucket: {0}")]
    Damaged(String),
    /// The request failed or timed out. A write or deletion may still take effect.
    #[error("the bucket is unavailable: {0}")]
    Unavailable(String),
}

impl BucketError {
    fn unavailable(error: impl fmt::Display) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// Runs file I/O or per-byte work off the runtime's workers.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, BucketError> {
    warren_tasks::spawn_blocking(work).await.map_err(BucketError::unavailable)
}
