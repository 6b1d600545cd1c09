//! The options of Kafka's protocol.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::{Size, address};

/// `[kafka]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct KafkaConfig {
    /// The address for clients without TLS.
    pub listen: Option<SocketAddr>,
    /// The address for clients with TLS, which uses the certificate of `[tls]`.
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
    /// The ways in which clients may log in.
    pub mechanisms: Vec<KafkaMechanism>,
    /// Whether a metadata request creates the topics that it names.
    pub auto_create_topics: bool,
    /// The number of partitions of a topic that is created without one.
    pub default_partitions: u16,
    /// The maximum size of a request.
    pub max_request_size: Size,
}

impl Default for KafkaConfig {
    fn default() -> Self {
        use KafkaMechanism::{External, Plain, ScramSha256, ScramSha512};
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
            mechanisms: vec![Plain, ScramSha256, ScramSha512, External],
            auto_create_topics: false,
            default_partitions: 1,
            max_request_size: Size::mib(100),
        }
    }
}

impl KafkaConfig {
    /// Whether a listener offers SCRAM.
    #[must_use]
    pub fn offers_scram(&self) -> bool {
        let is_scram = |mechanism: &_| matches!(mechanism, KafkaMechanism::ScramSha256 | KafkaMechanism::ScramSha512);
        let listeners = [self.listen, self.tls_listen, self.external_listen, self.external_tls_listen];
        listeners.iter().any(Option::is_some) && self.mechanisms.iter().any(is_scram)
    }
}

/// A way in which a Kafka client logs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum KafkaMechanism {
    /// SASL PLAIN, with a password or an access token.
    Plain,
    /// SASL SCRAM-SHA-256.
    #[serde(rename = "SCRAM-SHA-256")]
    ScramSha256,
    /// SASL SCRAM-SHA-512.
    #[serde(rename = "SCRAM-SHA-512")]
    ScramSha512,
    /// SASL OAUTHBEARER, with an access token.
    OauthBearer,
    /// No SASL: the user is that of the client's TLS certificate.
    External,
    /// No SASL: the user is `users.anonymous-user`.
    Anonymous,
}
