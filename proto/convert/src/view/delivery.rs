//! The view that consumers receive, either unchanged or translated to their protocol.

use bytes::BytesMut;
use warren_amqp::with_long_header;
use warren_message::Message;

use crate::amqp091::convert;
use crate::view::counts::Counts;
use crate::view::hidden;

const DELIVERY_COUNT: &str = "x-delivery-count";
const ACQUIRED_COUNT: &str = "x-acquired-count";
const STREAM_OFFSET: &str = "x-stream-offset";

/// Converts a message of another protocol, removes the hidden headers, and adds the number of earlier deliveries if the queue counts them.
/// As with RabbitMQ's quorum queues, the count appears from the second delivery on.
#[inline]
pub fn prepare(message: &mut Message, count: Option<u32>, scratch: &mut BytesMut) {
    let earlier = count.map(|count| Counts::of(&message.properties).report(count));
    convert(message);
    if let Some(visible) = hidden::visible(&message.properties) {
        message.properties = visible;
    }
    let Some(earlier) = earlier else { return };
    for (header, count) in [(DELIVERY_COUNT, earlier.deliveries), (ACQUIRED_COUNT, earlier.acquisitions)] {
        if count > 0 {
            set_header(message, header, count.into(), scratch);
        }
    }
}

/// Adds the header with a message's offset in its stream.
#[inline]
pub fn add_stream_offset(message: &mut Message, offset: u64, scratch: &mut BytesMut) {
    set_header(message, STREAM_OFFSET, i64::try_from(offset).unwrap_or(i64::MAX), scratch);
}

fn set_header(message: &mut Message, name: &str, value: i64, scratch: &mut BytesMut) {
    // This cannot fail for a 0-9-1 message, because malformed properties are rejected when a message is published.
    if let Ok(properties) = with_long_header(&message.properties, name, value, scratch) {
        message.properties = properties;
    }
}
