//! Prepares the records of a client's retained messages.
//!
//! A frozen or partitioned node may deliver a record long after its client has reconnected elsewhere and published a newer
//! value. Each client ID is therefore a named producer of the state stream, whose epoch fences its earlier connections.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use warren_convert::mqtt::Publication;
use warren_message::{Message, Producer};

use crate::error::StateError;
use crate::follower::Follower;
use crate::record::{Id, Record};

/// The source of a retained message, with the epoch of its connection.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Publish(u64),
    /// A will is newer than its connection's publishes, and older than those of the next connection.
    Will(u64),
}

impl Follower {
    /// The messages to append for a retained message. Append them before those of the client's next call. `id` must be
    /// above that of the connection's earlier publishes; a will is stored only once for an `id`.
    ///
    /// # Errors
    /// The message exceeds the limit, which does not count the messages in flight.
    pub(crate) fn prepare_retained(
        &self,
        client_id: &str,
        source: Source,
        id: Id,
        publication: &Publication<'_>,
    ) -> Result<Vec<Message>, StateError> {
        if let Err(error) = self.check_retained_size(publication) {
            self.node.counters.retained_rejected.fetch_add(1, Relaxed);
            return Err(error);
        }
        let lineage = self.owner.lineage;
        let hash = digest(&SHA256, client_id.as_bytes());
        let name: Bytes = lineage.0.to_be_bytes().iter().chain(hash.as_ref().iter().take(16)).copied().collect();
        let epoch = match source {
            Source::Publish(epoch) => 2 * epoch,
            Source::Will(epoch) => 2 * epoch + 1,
        };
        // A retained message has at most two records.
        let encode = |(sequence, record): (u64, Record)| {
            record.encode(lineage, Some(Producer { name: name.clone(), epoch, sequence, allows_gaps: true }))
        };
        Ok((2 * id.number..).zip(Record::retain(publication, id)).map(encode).collect())
    }
}
