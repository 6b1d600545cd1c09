//! Stream filters. The leader compares each message with the filter, so there are no false positives,
//! and messages that do not match use neither the network nor the consumer's prefetch.

use warren_amqp::{Properties, Value};
use warren_queue_messages::StreamFilter;
use warren_replication::message::Message;

const HEADER: &str = "x-stream-filter-value";

/// Whether a consumer with this filter gets the message. As in RabbitMQ, only a string is a value.
pub(super) fn matches(filter: &StreamFilter, message: &Message) -> bool {
    let headers = Properties::parse(&message.properties).ok().and_then(|properties| properties.headers());
    match headers.and_then(|headers| headers.get(HEADER)) {
        Some(Value::LongStr(value)) => filter.values.contains(&value),
        _ => filter.match_unfiltered,
    }
}
