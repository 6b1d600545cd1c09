//! Selects the messages that a reader gets. The leader compares each envelope with a stream filter, so messages that do
//! not match use neither the network nor the consumer's prefetch.

use warren_message::{Format, Message, Part};
use warren_queue_messages::{Stored, StreamFilter};
use warren_replication::queue_state::QueueState;
use warren_types::Offset;

/// Whether a consumer with this filter gets the message. Each record of a Kafka batch has its own filter value, so the
/// consumer's node applies the filter when it unpacks the batch.
pub(super) fn matches(filter: Option<&StreamFilter>, message: &Message) -> bool {
    filter.is_none_or(|filter| {
        message.envelope.format() == Format::KAFKA_BATCH
            || filter.accepts(message.envelope().annotations.filter_value.as_ref())
    })
}

/// The producer and first offset of the message's transaction, if the message is data and that was aborted.
pub(super) fn aborted(state: &QueueState, stored: &Stored) -> Option<(u64, Offset)> {
    let producer = stored.message.envelope.transaction().filter(|it| it.part == Part::Data)?.producer;
    Some((producer, state.notes()?.aborted_from(producer, stored.offset)?))
}

/// Whether a message below the stable offset is neither a marker nor aborted (§4.12).
pub(super) fn is_visible(state: &QueueState, stored: &Stored) -> bool {
    stored.message.envelope.transaction().is_none_or(|it| it.part == Part::Data && aborted(state, stored).is_none())
}
