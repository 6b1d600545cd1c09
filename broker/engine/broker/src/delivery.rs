//! The form in which AMQP 0-9-1 and HTTP clients see a stored message.

use bytes::BytesMut;
use warren_amqp::with_long_header;
use warren_convert::amqp091;
use warren_message::Message;

use crate::routing::copies;

const DELIVERY_COUNT: &str = "x-delivery-count";

/// Converts a message of another protocol, removes the hidden headers, and adds the number of earlier deliveries if the queue counts them.
/// As with RabbitMQ's quorum queues, the count appears from the second delivery on.
#[inline]
pub fn prepare(message: &mut Message, count: Option<u32>, scratch: &mut BytesMut) {
    amqp091::convert(message);
    if let Some(shown) = copies::shown(&message.properties) {
        message.properties = shown;
    }
    let Some(count) = count.filter(|count| *count > 0) else { return };
    // This cannot fail, because unreadable properties are refused when a message is published.
    if let Ok(properties) = with_long_header(&message.properties, DELIVERY_COUNT, count.into(), scratch) {
        message.properties = properties;
    }
}
