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
    /// Whether the message fits under the limit, according to this node's copy of the state.
    pub(crate) fn has_room_for(&self, publication: &Publication<'_>) -> bool {
        self.state.read().retained.has_room_for(publication, self.node.settings.max_retained_size)
    }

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
        let (vhost, limit, lineage) = (&self.vhost, self.node.settings.max_retained_size, self.owner.lineage);
        if !self.has_room_for(publication) {
            self.node.counters.retained_rejected.fetch_add(1, Relaxed);
            return Err(StateError::Limit(format!(
                "the retained messages of vhost '{vhost}' would exceed mqtt.max-retained-size of {limit} bytes"
            )));
        }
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
