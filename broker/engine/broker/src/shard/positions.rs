//! Reads the stored positions of this node's stream replicas, for monitoring.

use bytes::Bytes;
use warren_replication::positions::StoredPosition;
use warren_replication::queue_state::QueueState;
use warren_types::QueueId;

use super::Shards;

/// The committed bounds and positions of one replica. Those of a mirror can be slightly behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamPositions {
    /// The stream.
    pub stream: QueueId,
    /// The offset of its oldest message, or `end` if it has none.
    pub start: u64,
    /// The offset of its next message.
    pub end: u64,
    /// The positions, by ascending name.
    pub positions: Vec<(Bytes, StoredPosition)>,
}

impl StreamPositions {
    fn of(stream: QueueId, state: &QueueState) -> Self {
        let end = state.next_offset().0;
        let positions = state.notes().into_iter().flat_map(|notes| notes.positions().iter());
        let positions = positions.map(|(name, position)| (name.clone(), position.clone())).collect();
        Self { stream, start: state.live().first().unwrap_or(end), end, positions }
    }

    /// The number of retained offsets that a consumer at `offset` has yet to read.
    #[must_use]
    pub fn lag(&self, offset: u64) -> u64 {
        self.end.saturating_sub(offset.max(self.start))
    }
}

impl Shards {
    /// The positions of these streams, without those that have no replica on this node.
    pub async fn positions(&self, streams: Vec<QueueId>) -> Vec<StreamPositions> {
        let ask = |stream| {
            self.of(stream)
                .inspect(move |shard| Some(StreamPositions::of(stream, shard.replica(stream)?.queue_state())))
        };
        let mut found = Vec::new();
        for answer in streams.into_iter().map(ask).collect::<Vec<_>>() {
            found.extend(answer.await);
        }
        found
    }
}
