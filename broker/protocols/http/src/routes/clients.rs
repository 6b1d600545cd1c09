//! Connections, channels, consumers and messages.

use crate::auth::access::{ADMINISTRATOR, MANAGE, MONITORING, OBSERVE, PEER};
use crate::handlers::clients::Kind;
use crate::handlers::{clients, messages, sessions, stream_clients as stream, traces};
use crate::listing::{LIST, PAGES};
use crate::routes::operations::Operations;

/// The routes of RabbitMQ's stream management plugin.
fn add_streams(operations: Operations) -> Operations {
    const CONNECTION: &str = "/api/stream/connections/{vhost}/{name}";
    let [connections, publishers, consumers] =
        [Kind::StreamConnections, Kind::StreamPublishers, Kind::StreamConsumers].map(stream::list);
    operations
        .get("/api/stream/connections", OBSERVE, "Lists stream connections", connections)
        .query(&[PAGES])
        .get("/api/stream/connections/{vhost}", OBSERVE, "Stream connections in a virtual host", connections)
        .query(&[PAGES])
        .get("/api/stream/publishers", OBSERVE, "Lists stream publishers", publishers)
        .query(&[PAGES])
        .get("/api/stream/publishers/{vhost}", OBSERVE, "Stream publishers in a virtual host", publishers)
        .query(&[PAGES])
        .get("/api/stream/consumers", OBSERVE, "Lists stream consumers", consumers)
        .query(&[PAGES])
        .get("/api/stream/consumers/{vhost}", OBSERVE, "Stream consumers in a virtual host", consumers)
        .query(&[PAGES])
        .get(CONNECTION, OBSERVE, "A stream connection", stream::connection)
        .delete(CONNECTION, MANAGE, "Closes a stream connection", stream::close_connection)
        .query(&[clients::REASON])
        .get(
            "/api/stream/connections/{vhost}/{name}/publishers",
            OBSERVE,
            "A connection's publishers",
            stream::of_connection(Kind::StreamPublishers),
        )
        .query(&[LIST])
        .get(
            "/api/stream/connections/{vhost}/{name}/consumers",
            OBSERVE,
            "A connection's consumers",
            stream::of_connection(Kind::StreamConsumers),
        )
        .query(&[LIST])
        .get("/api/stream/publishers/{vhost}/{name}", OBSERVE, "A stream's publishers", stream::publishers_of_stream)
        .query(&[LIST])
        .get("/api/stream/{vhost}/{name}/offsets", OBSERVE, "A stream's first and last offsets", stream::offsets)
        .get(
            "/api/stream/{vhost}/{name}/tracking",
            OBSERVE,
            "A stream's stored offsets and publishing IDs",
            stream::tracking,
        )
}

pub(super) fn add(operations: Operations) -> Operations {
    add_streams(operations)
        .get(clients::LOCAL, PEER, "Internal: this node's clients", clients::local)
        .delete(clients::LOCAL, PEER, "Internal: closes connections of this node", clients::close_here)
        .get("/api/connections", OBSERVE, "Lists connections", clients::connections)
        .query(&[PAGES])
        .get("/api/connections/username/{name}", MONITORING, "A user's connections", clients::connections_of_user)
        .query(&[PAGES])
        .delete(
            "/api/connections/username/{name}",
            ADMINISTRATOR,
            "Closes all connections of a user",
            clients::close_connections_of_user,
        )
        .query(&[clients::REASON])
        .get("/api/connections/{name}", OBSERVE, "A connection", clients::connection)
        .delete("/api/connections/{name}", MANAGE, "Closes a connection", clients::close_connection)
        .query(&[clients::REASON])
        .get("/api/connections/{name}/channels", OBSERVE, "A connection's channels", clients::channels_of_connection)
        .query(&[LIST])
        .get(
            "/api/connections/{name}/sessions",
            OBSERVE,
            "The sessions and links of an AMQP 1.0 connection",
            sessions::of_connection,
        )
        .query(&[LIST])
        .get("/api/channels", OBSERVE, "Lists channels", clients::channels)
        .query(&[PAGES])
        .get("/api/channels/{name}", OBSERVE, "A channel with its consumers", clients::channel_named)
        .get("/api/consumers", OBSERVE, "Lists consumers", clients::consumers)
        .query(&[PAGES])
        .get("/api/consumers/{vhost}", OBSERVE, "Consumers in a virtual host", clients::consumers_of_vhost)
        .query(&[PAGES])
        .get(traces::LOCAL, PEER, "Internal: this node's trace of a message", traces::local)
        .get(traces::NAMES, PEER, "Internal: names of this node's connections", traces::names)
        .get(
            "/api/vhosts/{vhost}/messages/{message_id}",
            OBSERVE,
            "The trace of a message through traced queues",
            traces::of_message,
        )
        .post("/api/exchanges/{vhost}/{name}/publish", MANAGE, "Publishes a message", messages::publish)
        .body(messages::PUBLISH)
        .post("/api/queues/{vhost}/{name}/get", MANAGE, "Gets messages from a queue", messages::get)
        .body(messages::GET)
}
