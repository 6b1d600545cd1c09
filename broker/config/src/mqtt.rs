//! The options of MQTT.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::{Period, Problem, Size, address};

/// `[mqtt]`. All options but the listeners' also apply to `[web-mqtt]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct MqttConfig {
    /// The address for clients without TLS.
    #[serde(deserialize_with = "address::read_if_any")]
    pub listen: Option<SocketAddr>,
    /// The address for clients with TLS, which uses the certificate of `[tls]`.
    #[serde(deserialize_with = "address::read_if_any")]
    pub tls_listen: Option<SocketAddr>,
    /// Whether connections to these addresses begin with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// Whether a client without a user name logs in as `users.anonymous-user`.
    pub allow_anonymous: bool,
    /// The virtual host of a client whose user name has no `VHOST:` prefix.
    pub default_vhost: String,
    /// The topic exchange to which clients publish and subscribe.
    pub exchange: String,
    /// Whether a client with a verified certificate and no user name is the user that the certificate names.
    pub certificate_login: bool,
    /// Whether a forbidden publish or subscription closes the connection.
    pub disconnect_on_unauthorized: bool,
    /// The maximum size of a client's packet.
    pub max_packet_size: Size,
    /// The maximum size of a packet before the login.
    pub max_connect_size: Size,
    /// The longest time that a session outlives its connection. See [`Self::session_expiry_limit`].
    pub max_session_expiry: Period,
    /// The maximum number of subscriptions per client.
    pub max_subscriptions: u32,
    /// The maximum number of unacknowledged deliveries per client.
    pub prefetch: u16,
    /// The maximum number of unacknowledged QoS 1 and 2 publishes per MQTT 5 client. It is enforced only for QoS 2.
    pub receive_maximum: u16,
    /// The highest topic alias that a client may set.
    pub topic_alias_maximum: u16,
    /// The maximum size of the QoS 0 messages that wait for one subscriber without a queue.
    pub subscriber_buffer: Size,
    /// The maximum total size of a virtual host's retained messages.
    pub max_retained_size: Size,
    /// The maximum total size of a virtual host's sessions and wills.
    pub max_sessions_size: Size,
}

impl Default for MqttConfig {
    fn default() -> Self {
        Self {
            listen: None,
            tls_listen: None,
            proxy_protocol: false,
            allow_anonymous: true,
            default_vhost: "/".to_owned(),
            exchange: "amq.topic".to_owned(),
            certificate_login: false,
            disconnect_on_unauthorized: true,
            max_packet_size: Size::mib(16),
            max_connect_size: Size::bytes(64 << 10),
            max_session_expiry: Period::secs(7 * 86_400),
            max_subscriptions: 100_000,
            prefetch: 1024,
            receive_maximum: 1024,
            topic_alias_maximum: 16,
            subscriber_buffer: Size::mib(1),
            max_retained_size: Size::mib(256),
            max_sessions_size: Size::mib(1024),
        }
    }
}

impl MqttConfig {
    /// `max_session_expiry` as a session expiry interval of MQTT 5: in seconds, with `u32::MAX` for no limit.
    #[must_use]
    pub fn session_expiry_limit(&self) -> u32 {
        u32::try_from(self.max_session_expiry.get().as_secs()).unwrap_or(u32::MAX)
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let is_packet_size = |size: Size| (128..=256 << 20).contains(&size.get());
        let checks = [
            (!self.default_vhost.is_empty(), "default-vhost", "expected a name, found an empty string"),
            ((1..=255).contains(&self.exchange.len()), "exchange", "expected 1 to 255 bytes"),
            (is_packet_size(self.max_packet_size), "max-packet-size", "expected 128 bytes to 256MiB"),
            (is_packet_size(self.max_connect_size), "max-connect-size", "expected 128 bytes to 256MiB"),
            (self.max_session_expiry.get().subsec_millis() == 0, "max-session-expiry", "expected whole seconds"),
            (self.max_subscriptions > 0, "max-subscriptions", "expected at least 1"),
            (self.prefetch > 0, "prefetch", "expected at least 1"),
            (self.receive_maximum > 0, "receive-maximum", "expected at least 1"),
            (self.subscriber_buffer.get() >= 4096, "subscriber-buffer", "expected at least 4KiB"),
        ];
        let failed = checks.into_iter().filter(|(holds, ..)| !holds);
        failed.map(|(_, key, reason)| Problem::new(&format!("mqtt.{key}"), reason)).collect()
    }
}
