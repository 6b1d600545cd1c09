//! The options of Kafka's protocol.

use serde::{Deserialize, Serialize};

use crate::Size;
use crate::advertised::{Endpoints, with_advertised_listeners};
use KafkaMechanism::{External, Plain, ScramSha256, ScramSha512};

with_advertised_listeners! {
    /// `[kafka]`
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
    pub struct KafkaConfig {
        /// The ways in which clients may log in.
        pub mechanisms: Vec<KafkaMechanism>,
        /// Whether a metadata request creates the topics that it names.
        pub auto_create_topics: bool,
        /// The number of partitions of a topic that is created without one.
        pub default_partitions: u16,
        /// The maximum size of a request.
        pub max_request_size: Size,
    }
    defaults {
        mechanisms: vec![Plain, ScramSha256, ScramSha512, External],
        auto_create_topics: false,
        default_partitions: 1,
        max_request_size: Size::mib(100),
    }
}

impl KafkaConfig {
    /// Whether a listener offers SCRAM.
    #[must_use]
    pub fn offers_scram(&self) -> bool {
        let is_scram = |mechanism: &_| matches!(mechanism, ScramSha256 | ScramSha512);
        self.endpoints().iter().any(Endpoints::listens) && self.mechanisms.iter().any(is_scram)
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
