//! Finds the abort markers that no copy of the stream can need (§4.14 †).
//!
//! A standby site or a restored stream may have the data of a transaction, and continue to copy only after the marker has
//! expired. It would add that data to the producer's next transaction. One abort marker therefore stays before each later
//! message of the producer, and after its last one for as long as the stream remembers the producer.

use rustc_hash::{FxHashMap, FxHashSet};
use warren_message::{Message, Part, Producer};
use warren_replication::queue_state::QueueState;
use warren_types::Offset;

#[derive(Debug, Default)]
pub(super) struct AbortMarkers {
    /// For each producer, its last message so far, if that is an expired abort marker.
    last: FxHashMap<u64, Offset>,
    redundant: FxHashSet<Offset>,
}

impl AbortMarkers {
    /// Considers the next message of the log. Markers before `expired` have passed their retention.
    pub(super) fn visit(&mut self, offset: Offset, message: &Message, expired: Offset) {
        let Some(transaction) = message.envelope.transaction() else { return };
        if transaction.part == Part::Abort && offset < expired {
            self.redundant.extend(self.last.insert(transaction.producer, offset));
        } else {
            self.last.remove(&transaction.producer);
        }
    }

    /// Gives up the last markers of the producers that the stream has evicted. Call it after the last message was visited.
    pub(super) fn finish(&mut self, state: &QueueState) {
        let is_known =
            |producer| state.notes().is_some_and(|it| it.producers().get(&Producer::name_of(producer)).is_some());
        let evicted = self.last.drain().filter(|(producer, _)| !is_known(*producer));
        self.redundant.extend(evicted.map(|(_, marker)| marker));
    }

    pub(super) fn is_redundant(&self, marker: Offset) -> bool {
        self.redundant.contains(&marker)
    }
}

#[cfg(test)]
mod tests {
    use warren_message::{Envelope, Transactional};

    use super::*;

    #[test]
    fn an_abort_marker_stays_before_each_later_message_of_its_producer() {
        use Part::{Abort, Commit, Data};
        let log =
            [(1, Abort), (2, Data), (1, Abort), (1, Data), (1, Commit), (1, Abort), (1, Abort), (3, Abort), (1, Abort)];
        let mut markers = AbortMarkers::default();
        for (offset, (producer, part)) in (0..).zip(log) {
            let transaction = Some(Transactional { producer, epoch: 0, part });
            let message =
                Message { envelope: Envelope { transaction, ..Envelope::default() }.encode(), ..Message::default() };
            markers.visit(Offset(offset), &message, Offset(8));
        }
        let redundant =
            |markers: &AbortMarkers| Vec::from_iter((0..9).filter(|offset| markers.is_redundant(Offset(*offset))));
        assert_eq!(redundant(&markers), [0, 5]);
        markers.finish(&QueueState::default());
        assert_eq!(redundant(&markers), [0, 5, 7]);
    }
}
