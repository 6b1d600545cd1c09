//! Builds the notification that reports a message's outcome to its publisher.

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};
use warren_convert::amqp091::notify;
use warren_message::Message;
use warren_queue::Reason;

/// The notification, addressed through the default exchange; `None` if the publisher requested none.
pub(super) fn of(message: &Message, queue: &str, reason: Reason) -> Option<Message> {
    let properties = Properties::parse(&message.properties).ok()?;
    let request = notify::read(&properties.headers()?).ok()??;
    let outcome = match reason {
        Reason::MaxLength | Reason::DeliveryLimit => "dropped",
        other => other.as_str(),
    };
    let headers = FieldTable::from([
        ("x-outcome", Value::from(outcome)),
        ("x-queue", Value::text(queue)),
        ("x-exchange", Value::LongStr(message.exchange.clone())),
        ("x-routing-key", Value::LongStr(message.routing_key.clone())),
    ]);
    let notice = PropertiesBuilder {
        headers: Some(headers),
        delivery_mode: Some(2),
        correlation_id: properties.message_id(),
        kind: Some(Bytes::from_static(b"outcome")),
        ..PropertiesBuilder::default()
    };
    Some(Message::bare(Bytes::new(), request.queue, notice.encode(), Bytes::new()))
}
