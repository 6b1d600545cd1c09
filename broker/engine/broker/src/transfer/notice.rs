//! Builds the notification that reports a message's outcome to its publisher.

use bytes::Bytes;
use warren_convert::Metadata;
use warren_convert::view::{Generated, notify};
use warren_fields::{FieldTable, Value};
use warren_message::Message;
use warren_queue::Reason;

/// The notification, addressed through the default exchange; `None` if the publisher requested none.
pub(super) fn of(message: &Message, queue: &str, reason: Reason) -> Option<Message> {
    let metadata = Metadata::parse(&message.properties).ok()?;
    let request = notify::read(&metadata.headers?).ok()??;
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
    let notice = Generated {
        headers,
        is_persistent: true,
        correlation_id: metadata.message_id,
        kind: Some(Bytes::from_static(b"outcome")),
        ..Generated::default()
    };
    Some(Message::bare(Bytes::new(), request.queue, notice.encode(), Bytes::new()))
}
