//! The listeners of the optional protocols.

use std::net::{IpAddr, SocketAddr};

use crate::address::without_brackets;
use crate::advertised::Endpoints;
use crate::{Config, TlsConfig, WebSocketConfig};

/// A protocol that is off unless it has a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Kafka's protocol.
    Kafka,
    /// RabbitMQ's stream protocol.
    Stream,
    /// MQTT over TCP.
    Mqtt,
    /// MQTT over WebSocket.
    WebMqtt,
    /// STOMP over TCP.
    Stomp,
    /// STOMP over WebSocket.
    WebStomp,
    /// AMQP 1.0 over WebSocket.
    WebAmqp,
}

/// A configured listener of an optional protocol.
#[derive(Clone, Debug, PartialEq)]
pub struct ProtocolListener {
    /// The protocol.
    pub protocol: Protocol,
    /// The option that sets the address.
    pub option: String,
    /// The address to listen on.
    pub address: SocketAddr,
    /// Set if clients must use TLS.
    pub tls: Option<TlsConfig>,
    /// Set if clients must use WebSocket.
    pub websocket: Option<WebSocketConfig>,
    /// Whether connections begin with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// The host that clients are directed to.
    pub advertised_host: String,
    /// The port that clients are directed to, if it is not the listener's.
    pub advertised_port: Option<u16>,
    /// Whether `advertised_host` is a default that other machines cannot use, although they can reach the listener.
    pub follows_client: bool,
    /// Whether the listener is for clients in another network, which know the nodes by other addresses.
    pub is_external: bool,
}

/// The options of one protocol's listeners.
struct Section<'a> {
    protocol: Protocol,
    name: &'static str,
    endpoints: Endpoints<'a>,
    proxy_protocol: bool,
    websocket: Option<&'a WebSocketConfig>,
}

impl<'a> Section<'a> {
    fn new(protocol: Protocol, name: &'static str, addresses: [Option<SocketAddr>; 2], proxy_protocol: bool) -> Self {
        Self {
            protocol,
            name,
            endpoints: Endpoints { addresses, ..Endpoints::default() },
            proxy_protocol,
            websocket: None,
        }
    }

    fn websocket(protocol: Protocol, name: &'static str, config: &'a WebSocketConfig) -> Self {
        let addresses = [config.listen, config.tls_listen];
        Self { websocket: Some(config), ..Self::new(protocol, name, addresses, config.proxy_protocol) }
    }
}

impl Config {
    /// The listeners of the optional protocols. A node that only votes has none.
    #[must_use]
    pub fn protocol_listeners(&self) -> Vec<ProtocolListener> {
        let Self { amqp, kafka, stream, mqtt, stomp, .. } = self;
        let advertised = |protocol, name, endpoints| Section {
            protocol,
            name,
            endpoints,
            proxy_protocol: amqp.proxy_protocol,
            websocket: None,
        };
        let [kafka, external_kafka] = kafka.endpoints().map(|it| advertised(Protocol::Kafka, "kafka", it));
        let [stream, external_stream] = stream.endpoints().map(|it| advertised(Protocol::Stream, "stream", it));
        let sections = [
            kafka,
            stream,
            external_kafka,
            external_stream,
            Section::new(Protocol::Mqtt, "mqtt", [mqtt.listen, mqtt.tls_listen], mqtt.proxy_protocol),
            Section::websocket(Protocol::WebMqtt, "web-mqtt", &self.web_mqtt),
            Section::new(Protocol::Stomp, "stomp", [stomp.listen, stomp.tls_listen], stomp.proxy_protocol),
            Section::websocket(Protocol::WebStomp, "web-stomp", &self.web_stomp),
            Section::websocket(Protocol::WebAmqp, "web-amqp", &self.web_amqp),
        ];
        let mut listeners = Vec::new();
        for section in sections {
            let Endpoints { addresses, hosts, ports, is_external } = section.endpoints;
            for (index, key) in ["listen", "tls-listen"].into_iter().enumerate() {
                let Some(address) = addresses[index].filter(|_| !self.node.votes_only) else { continue };
                let host = hosts[index].or(hosts[0]).map(|host| without_brackets(host).to_owned());
                let default = self.default_advertised_host(address);
                let is_local = default.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified());
                let prefix = if is_external { "external-" } else { "" };
                let tls = || section.websocket.map_or_else(|| self.tls.clone(), |own| own.tls(&self.tls));
                listeners.push(ProtocolListener {
                    protocol: section.protocol,
                    option: format!("{}.{prefix}{key}", section.name),
                    address,
                    tls: (index == 1).then(tls),
                    websocket: section.websocket.cloned(),
                    proxy_protocol: section.proxy_protocol,
                    follows_client: host.is_none() && is_local && address.ip().is_unspecified(),
                    is_external,
                    advertised_host: host.unwrap_or(default),
                    advertised_port: ports[index],
                });
            }
        }
        listeners
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use crate::{Config, ConfigError, load};

    fn with(options: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let options: Vec<_> = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        load(None, [], &options)
    }

    #[test]
    fn only_a_default_host_that_other_machines_cannot_use_follows_the_client() {
        for (option, expected) in [
            (("node.name", "a"), ("127.0.0.1", true)),
            (("kafka.listen", "127.0.0.1:1"), ("127.0.0.1", false)),
            (("kafka.advertised-host", "127.0.0.1"), ("127.0.0.1", false)),
            (("membership.advertise", "fd00::1:7200"), ("fd00::1", false)),
        ] {
            let listener = with(&[("kafka.listen", "[::]:1"), option]).unwrap().protocol_listeners().remove(0);
            assert_eq!((listener.advertised_host.as_str(), listener.follows_client), expected, "{option:?}");
        }
    }

    #[test]
    fn an_external_listener_needs_its_own_host() {
        let options = [("stream.external-listen", "[::]:1"), ("stream.advertised-host", "inside")];
        let error = with(&options).unwrap_err().to_string();
        assert!(error.contains("stream.external-host: expected the host"), "{error}");
    }
}
