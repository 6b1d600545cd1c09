//! MQTT's sessions, subscriptions and retained messages.

use crate::auth::access::{MANAGE, OBSERVE, PEER};
use crate::handlers::mqtt;
use crate::listing::PAGES;
use crate::routes::operations::Operations;

const SESSION: &str = "/api/mqtt/sessions/{vhost}/{name}";
const SUBSCRIPTIONS: &str = "/api/mqtt/subscriptions/{vhost}/{name}";
const RETAINED: &str = "/api/mqtt/retained/{vhost}";

pub(super) fn add(operations: Operations) -> Operations {
    operations
        .get(mqtt::LOCAL, PEER, "Internal: MQTT subscriptions without a queue on this node", mqtt::local)
        .get("/api/mqtt/sessions", OBSERVE, "Lists MQTT sessions", mqtt::sessions)
        .query(&[PAGES])
        .get("/api/mqtt/sessions/{vhost}", OBSERVE, "MQTT sessions in a virtual host", mqtt::sessions)
        .query(&[PAGES])
        .get(SESSION, OBSERVE, "An MQTT session", mqtt::session)
        .delete(SESSION, MANAGE, "Disconnects an MQTT client and deletes its session", mqtt::delete_session)
        .get("/api/mqtt/subscriptions", OBSERVE, "Lists MQTT subscriptions", mqtt::subscriptions)
        .query(&[PAGES])
        .get("/api/mqtt/subscriptions/{vhost}", OBSERVE, "MQTT subscriptions in a virtual host", mqtt::subscriptions)
        .query(&[PAGES])
        .get(SUBSCRIPTIONS, OBSERVE, "The subscriptions of an MQTT session", mqtt::subscriptions)
        .query(&[PAGES])
        .delete(SUBSCRIPTIONS, MANAGE, "Deletes a subscription of an MQTT session", mqtt::delete_subscription)
        .query(&[mqtt::DELETE])
        .get("/api/mqtt/retained", MANAGE, "Lists retained MQTT messages", mqtt::retained)
        .query(&[PAGES, mqtt::LIST])
        .get(RETAINED, MANAGE, "Retained MQTT messages in a virtual host", mqtt::retained)
        .query(&[PAGES, mqtt::LIST])
        .delete(RETAINED, MANAGE, "Deletes the retained MQTT messages that match a filter", mqtt::delete_retained)
        .query(&[mqtt::DELETE])
        .get("/api/mqtt/retained/{vhost}/{name}", MANAGE, "A retained MQTT message with its payload", mqtt::message)
}
