//! Connections, channels, consumers and messages.

use crate::auth::access::{ADMINISTRATOR, MANAGE, MONITORING, OBSERVE, PEER};
use crate::handlers::{clients, messages, traces};
use crate::listing::{LIST, PAGES};
use crate::routes::operations::Operations;

pub(super) fn add(operations: Operations) -> Operations {
    operations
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
