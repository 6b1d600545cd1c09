//! Stream filters. The leader compares each message with the filter, so there are no false positives,
//! and messages that do not match use neither the network nor the consumer's prefetch.

use warren_message::{BareFormat, Message};
use warren_queue_messages::StreamFilter;

/// Whether a consumer with this filter gets the message.
pub(super) fn matches(filter: &StreamFilter, bare: &BareFormat, message: &Message) -> bool {
    let value = bare.envelope_of(message).annotations.filter_value;
    value.map_or(filter.match_unfiltered, |value| filter.values.contains(&value))
}
