//! The state that a partitioned queue reads from the client sides of its partitions when their number changes.

use warren_message::Message;
use warren_queue_messages::{ConsumerKey, ConsumerSpec};
use warren_types::{Moment, Offset, Session};

use super::QueueClient;
use super::held::HeldState;

/// A publish that the leader has not answered.
pub(crate) struct Unanswered<'a> {
    pub(crate) session: Session,
    /// Whether the session's channel is closed.
    pub(crate) is_closed: bool,
    pub(crate) sequence: u64,
    pub(crate) since: Moment,
    pub(crate) message: &'a Message,
}

/// A consumer that is not cancelled.
pub(crate) struct ActiveConsumer<'a> {
    pub(crate) spec: &'a ConsumerSpec,
    pub(crate) cancel_on_failover: bool,
    /// Whether the leader has accepted it.
    pub(crate) is_attached: bool,
}

impl QueueClient {
    pub(crate) fn unanswered(&self) -> impl Iterator<Item = Unanswered<'_>> {
        self.publishers.unanswered()
    }

    pub(crate) fn active_consumers(&self) -> impl Iterator<Item = ActiveConsumer<'_>> {
        self.consumers.values().filter(|consumer| !consumer.cancelled).map(|consumer| ActiveConsumer {
            spec: &consumer.spec,
            cancel_on_failover: consumer.cancel_on_failover,
            is_attached: consumer.attached,
        })
    }

    /// The messages that clients hold and have not settled or requeued.
    pub(crate) fn holders(&self) -> impl Iterator<Item = (Offset, ConsumerKey)> {
        let held = self.held.iter().filter(|(_, held)| held.state == HeldState::Held);
        held.map(|(offset, held)| (Offset(offset), held.key))
    }
}
