//! The options of RabbitMQ's stream protocol.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::{Period, Size, address};

/// `[stream]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct StreamConfig {
    /// The address for clients without TLS.
    #[serde(deserialize_with = "address::read_if_any")]
    pub listen: Option<SocketAddr>,
    /// The address for clients with TLS, which uses the certificate of `[tls]`.
    #[serde(deserialize_with = "address::read_if_any")]
    pub tls_listen: Option<SocketAddr>,
    /// The host that metadata names for this node.
    pub advertised_host: Option<String>,
    /// The port that metadata names for `listen`.
    pub advertised_port: Option<u16>,
    /// The host that metadata names to clients with TLS, if it differs from `advertised_host`.
    pub advertised_tls_host: Option<String>,
    /// The port that metadata names for `tls_listen`.
    pub advertised_tls_port: Option<u16>,
    /// The address for clients without TLS in another network, which are directed to `external_host`.
    #[serde(deserialize_with = "address::read_if_any")]
    pub external_listen: Option<SocketAddr>,
    /// The address for clients with TLS in that network.
    #[serde(deserialize_with = "address::read_if_any")]
    pub external_tls_listen: Option<SocketAddr>,
    /// The host that metadata names to the clients of both external listeners.
    pub external_host: Option<String>,
    /// The port that metadata names for `external_listen`.
    pub external_port: Option<u16>,
    /// The port that metadata names for `external_tls_listen`.
    pub external_tls_port: Option<u16>,
    /// The maximum size of a client's frame.
    pub frame_max: Size,
    /// The heartbeat timeout that is proposed to clients; 0s means none.
    pub heartbeat: Period,
}

impl Default for StreamConfig {
    fn default() -> Self {
        Self {
            listen: None,
            tls_listen: None,
            advertised_host: None,
            advertised_port: None,
            advertised_tls_host: None,
            advertised_tls_port: None,
            external_listen: None,
            external_tls_listen: None,
            external_host: None,
            external_port: None,
            external_tls_port: None,
            frame_max: Size::mib(1),
            heartbeat: Period::secs(60),
        }
    }
}
