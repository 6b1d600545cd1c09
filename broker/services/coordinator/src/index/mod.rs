//! The index of offsets: a copy of each group's offsets in the coordinator stream, with one *entry* per group and stream.
//! Groups read only the index, so they do not depend on the leaders of their partitions.
//!
//! The streams remain the place where other protocols, backups and standby sites find offsets. Three rules connect both:
//!
//! - A commit writes its entry first, as *pending*, and then the stream. The entry stays pending until the stream has it.
//! - Any other writer changes the stream first, and then has the entry follow (`sync.rs`).
//! - A missing entry means that there is no offset, unless the stream is a *gap*: it may have positions that the index
//!   lacks, so readers must ask it. All streams are gaps until the first import. Later gaps come from streams that were
//!   unavailable then, from restores, and from a full index (`import.rs`).
//!
//! Every step is a compare-and-set, so any node can take it.

mod entry;
mod import;
mod sync;

use std::sync::Arc;

use bytes::Bytes;
use warren_types::QueueId;

pub use entry::Committed;
pub(crate) use entry::{Entry, Key, agrees};

use crate::limits::{MAX_TABLE_BYTES_FOR_METADATA, SMALL_METADATA_BYTES};
use crate::ports::{Cluster, Failure, Position};

/// Entries with their keys. An entry that cannot be decoded is an error.
pub(crate) type Listing = Vec<(Key, Result<Entry, Failure>)>;

/// One node's access to the indexes of all virtual hosts.
pub struct OffsetIndex {
    cluster: Arc<dyn Cluster>,
    backlog: sync::Backlog,
    first_imports: import::FirstImports,
}

impl OffsetIndex {
    /// Creates the access. A node may have several.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>) -> Arc<Self> {
        Arc::new(Self { cluster, backlog: Default::default(), first_imports: Default::default() })
    }

    /// The stream that holds the index of a virtual host, if it has one.
    pub(crate) fn table(&self, vhost: &str) -> Option<QueueId> {
        self.cluster.coordinator_stream(vhost).filter(|_| self.cluster.supports_index())
    }

    fn decode(&self, key: &Key, record: &Position) -> Result<Entry, Failure> {
        Entry::decode(record).ok_or_else(|| {
            let group = String::from_utf8_lossy(&key.group);
            let text = format!("the Kafka coordinator cannot decode an offset of group '{group}'");
            self.cluster.report_unreadable(key.table, text);
            Failure::Unavailable
        })
    }

    pub(crate) async fn read(&self, key: &Key) -> Result<Option<Entry>, Failure> {
        let record = self.cluster.position(key.table, key.name()).await.map_err(|_| Failure::Unavailable)?;
        record.map(|record| self.decode(key, &record)).transpose()
    }

    /// The entries of one group or of all. An entry that cannot be decoded is an error, and never a missing offset.
    pub(crate) async fn list(&self, table: QueueId, group: Option<&str>) -> Result<Listing, Failure> {
        let prefix = group.map_or(Bytes::from_static(&[entry::ENTRY]), |group| entry::prefix(group.as_bytes()));
        let records = self.cluster.positions(table, prefix).await.map_err(|_| Failure::Unavailable)?;
        let mut entries = Vec::with_capacity(records.len());
        for (name, record) in &records {
            if let Some(key) = Key::parse(table, name) {
                let entry = self.decode(&key, record);
                entries.push((key, entry));
            }
            tokio::task::consume_budget().await;
        }
        Ok(entries)
    }

    /// Writes an entry unless it has changed since `old` was read. Returns whether it was written.
    pub(crate) async fn replace(&self, key: &Key, old: Option<&Entry>, new: &Entry) -> Result<bool, Failure> {
        let record = new.encode().map_err(|_| Failure::Unavailable)?;
        match self.cluster.swap(key.table, key.name(), old.map(|old| old.version), record).await {
            Err(Failure::Deleted) => Err(Failure::Unavailable),
            other => other,
        }
    }

    /// Whether the table accepts metadata of this length. Long metadata must not displace the state of groups.
    pub(crate) async fn has_room_for(&self, table: QueueId, metadata_bytes: usize) -> Result<bool, Failure> {
        if metadata_bytes <= SMALL_METADATA_BYTES {
            return Ok(true);
        }
        let totals = self.cluster.totals(table).await.map_err(|_| Failure::Unavailable)?;
        Ok(totals.is_none_or(|(_, bytes)| bytes < MAX_TABLE_BYTES_FOR_METADATA))
    }

    /// Reads a position from its stream. Fails immediately if the stream has no leader.
    pub(crate) async fn ask_stream(&self, stream: QueueId, group: Bytes) -> Result<Option<Position>, Failure> {
        self.cluster.check_leader(stream)?;
        self.cluster.position(stream, group).await
    }
}
