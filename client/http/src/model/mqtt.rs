//! MQTT's sessions, subscriptions and retained messages. Times are milliseconds since 1970.

use serde::{Deserialize, Serialize};

/// A row of `GET /api/mqtt/sessions`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MqttSession {
    /// The virtual host.
    pub vhost: String,
    /// The client ID.
    pub name: String,
    /// The user to whom the session belongs.
    pub user: String,
    /// Whether the client is connected.
    pub connected: bool,
    /// The node of a connected client.
    pub node: Option<String>,
    /// When the client last connected.
    pub connected_at: u64,
    /// When the client disconnected.
    pub disconnected_at: Option<u64>,
    /// How long the session outlives a connection, in seconds; `None` means forever.
    pub session_expiry: Option<u32>,
    /// When the session of a disconnected client expires.
    pub expires_at: Option<u64>,
    /// The topic of a will that has yet to be published.
    pub will_topic: Option<String>,
    /// The session's queue, if it has one.
    pub queue: Option<String>,
}

/// A row of `GET /api/mqtt/subscriptions`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MqttSubscription {
    /// The virtual host.
    pub vhost: String,
    /// The client ID.
    pub client_id: String,
    /// The topic filter, with its `$share` prefix if it has one.
    pub name: String,
    /// The granted QoS.
    pub qos: u8,
    /// The queue that holds its messages; `None` if they go directly to the connection.
    pub queue: Option<String>,
}

/// A row of `GET /api/mqtt/retained`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MqttRetained {
    /// The virtual host.
    pub vhost: String,
    /// The topic.
    pub name: String,
    /// The QoS that it was published with.
    pub qos: u8,
    /// The size of the payload.
    pub payload_bytes: u64,
    /// When it was stored.
    pub stored_at: u64,
    /// When it expires.
    pub expires_at: Option<u64>,
    /// The payload, in the response for a single message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// `string`, or `base64` if the payload is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_encoding: Option<String>,
}

/// The response to `DELETE /api/mqtt/retained/{vhost}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MqttDeleted {
    /// The number of deleted messages.
    pub deleted: u64,
}
