//! The headers that a node adds to messages.

use serde::{Deserialize, Serialize};

/// `[interceptors]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct InterceptorConfig {
    /// Adds the time at which the node receives a message.
    pub timestamp: Stamping,
    /// Adds the name of the node that receives a message.
    pub routing_node: Stamping,
    /// Adds the client ID of an MQTT publisher.
    pub mqtt_client_id: bool,
    /// Adds the time at which the node delivers a message.
    pub sent_time: bool,
}

/// Whether a header is added to published messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stamping {
    /// Never.
    #[default]
    Off,
    /// Unless the publisher has set it.
    IfMissing,
    /// Always.
    Overwrite,
}
