//! Maps RabbitMQ's built-in message interceptors.

use super::translation::{Entry, Translation};
use crate::Stamping;

/// Invalid values do not prevent the start.
pub(super) fn translate(t: &mut Translation<'_>) {
    t.tolerate(|t| {
        t.map("message_interceptors.incoming.set_header_timestamp.overwrite", "interceptors.timestamp", stamping);
        t.map("message_interceptors.incoming.set_header_routing_node.overwrite", "interceptors.routing-node", stamping);
        t.map("message_interceptors.outgoing.timestamp.enabled", "interceptors.sent-time", Translation::boolean);
        let client_id = "mqtt.message_interceptors.incoming.set_client_id_annotation.enabled";
        t.map(client_id, "interceptors.mqtt-client-id", Translation::boolean);
    });
}

/// Either value of `overwrite` enables the interceptor.
fn stamping(t: &mut Translation<'_>, entry: &Entry) -> Option<Stamping> {
    t.choice(entry, &[("true", Stamping::Overwrite), ("false", Stamping::IfMissing)])
}
