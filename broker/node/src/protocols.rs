//! Binds the listeners of the optional protocols, and creates the handlers of all protocols.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;
use warren_amqp10_server::Amqp10Server;
use warren_broker::auth::{Credentials, Proof};
use warren_client_layer::listener::{Handler, Listener};
use warren_client_layer::websocket::Endpoint;
use warren_client_layer::{Advertisement, Clients, tls};
use warren_config::{Config, Protocol, ProtocolListener, WebSocketConfig};
use warren_membership::Advertised;
use warren_mqtt_server::MqttServer;
use warren_mqtt_state::MqttState;
use warren_stomp_server::{StompServer, Transport};
use warren_stream_server::StreamServer;

/// A listener of an optional protocol, without its socket.
#[derive(Clone)]
pub(super) struct Description {
    protocol: Protocol,
    /// The option that sets its address.
    pub(super) option: String,
    /// The name under which the listener is listed and advertised.
    pub(super) name: &'static str,
    pub(super) address: SocketAddr,
    pub(super) advertised: Advertised,
    /// See [`Advertisement::follows_client`].
    follows_client: bool,
    pub(super) tls: Option<Arc<warren_tls::Server>>,
}

/// Binds all of these listeners, or none.
pub(super) fn bind(listeners: Vec<ProtocolListener>) -> io::Result<Vec<(Description, Listener)>> {
    let mut bound = Vec::new();
    for wanted in listeners {
        let name = match (wanted.protocol, wanted.tls.is_some()) {
            (Protocol::Kafka, false) if wanted.is_external => "kafka/external",
            (Protocol::Kafka, true) if wanted.is_external => "kafka/external/ssl",
            (Protocol::Stream, false) if wanted.is_external => "stream/external",
            (Protocol::Stream, true) if wanted.is_external => "stream/external/ssl",
            (Protocol::Kafka, false) => warren_kafka_server::LISTENER,
            (Protocol::Kafka, true) => warren_kafka_server::TLS_LISTENER,
            (Protocol::Stream, false) => warren_stream_server::LISTENER,
            (Protocol::Stream, true) => warren_stream_server::TLS_LISTENER,
            (Protocol::Mqtt, has_tls) => warren_mqtt_server::Transport::Tcp.listener(has_tls),
            (Protocol::WebMqtt, has_tls) => warren_mqtt_server::Transport::WebSocket.listener(has_tls),
            (Protocol::Stomp, has_tls) => Transport::Tcp.listener(has_tls),
            (Protocol::WebStomp, has_tls) => Transport::WebSocket.listener(has_tls),
            (Protocol::WebAmqp, false) => "http/web-amqp",
            (Protocol::WebAmqp, true) => "https/web-amqp",
        };
        let tls = wanted.tls.map(tls::Server::new).transpose()?;
        let mut listener = Listener::bind(wanted.address, tls)?.with_proxy_protocol(wanted.proxy_protocol);
        if let Some(websocket) = wanted.websocket {
            listener = listener.with_websocket(endpoint(wanted.protocol, websocket));
        }
        let port = wanted.advertised_port.unwrap_or(listener.address().port());
        let advertised = Advertised { listener: name.to_owned(), host: wanted.advertised_host, port };
        let address = listener.address();
        let tls = listener.tls().map(tls::Server::settings);
        let protocol = wanted.protocol;
        let option = wanted.option;
        let follows_client = wanted.follows_client;
        bound.push((Description { protocol, option, name, address, advertised, follows_client, tls }, listener));
    }
    Ok(bound)
}

fn endpoint(protocol: Protocol, config: WebSocketConfig) -> Endpoint {
    let (subprotocols, accepts_text) = match protocol {
        Protocol::WebStomp => (warren_stomp_server::SUBPROTOCOLS, true),
        Protocol::WebMqtt => (warren_mqtt_server::SUBPROTOCOLS, false),
        _ => (warren_amqp10_server::SUBPROTOCOLS, false),
    };
    let WebSocketConfig { path, origins, max_frame_size, binary, .. } = config;
    let max_frame_size = max_frame_size.get();
    let prefers_text = accepts_text && !binary;
    Endpoint { path, subprotocols, origins, max_frame_size, accepts_text, prefers_text }
}

/// The parts of a node from which the handlers of its protocols are made.
pub(super) struct Handlers {
    pub(super) config: Config,
    pub(super) clients: Arc<Clients>,
    pub(super) amqp: Arc<dyn Handler>,
    pub(super) mqtt: MqttState,
    /// The server of all Kafka listeners, once one has started.
    pub(super) kafka: OnceLock<Arc<warren_kafka_server::Server>>,
    pub(super) kafka_usage: Arc<warren_kafka_server::Usage>,
    /// Closes all client connections, and stops Kafka's coordinator.
    pub(super) stop: CancellationToken,
}

impl Handlers {
    /// The handler for a listener of an optional protocol, or else that of AMQP.
    pub(super) fn of(&self, listener: Option<&Description>) -> Arc<dyn Handler> {
        let Some(listener) = listener else { return Arc::clone(&self.amqp) };
        let config = &self.config;
        let registry = self.clients.registry();
        let stomp = |transport| {
            let product = format!("{}/{}", config.amqp.product, config.amqp.version);
            StompServer::handler(registry, config.stomp.clone(), product, transport)
        };
        let mqtt = |transport| {
            let proof = Proof::Password(config.users.anonymous_password.expose().to_owned().into());
            let anonymous = Credentials { user: config.users.anonymous_user.clone(), proof };
            MqttServer::handler(registry, config.mqtt.clone(), anonymous, self.mqtt.clone(), transport)
        };
        match listener.protocol {
            Protocol::Kafka => self.kafka.get_or_init(|| self.start_kafka()).handler(advertisement(listener)),
            Protocol::Stream => StreamServer::handler(registry, stream(config, listener)),
            Protocol::Mqtt => mqtt(warren_mqtt_server::Transport::Tcp),
            Protocol::WebMqtt => mqtt(warren_mqtt_server::Transport::WebSocket),
            Protocol::Stomp => stomp(Transport::Tcp),
            Protocol::WebStomp => stomp(Transport::WebSocket),
            Protocol::WebAmqp => Amqp10Server::websocket_handler(registry, super::settings::amqp10(config)),
        }
    }

    fn start_kafka(&self) -> Arc<warren_kafka_server::Server> {
        let usage = Arc::clone(&self.kafka_usage);
        let server = warren_kafka_server::Server::new(Arc::clone(&self.clients), &self.config, usage);
        warren_tasks::spawn("kafka-coordinator", self.stop.clone().run_until_cancelled_owned(server.coordinate()));
        server
    }
}

fn stream(config: &Config, bound: &Description) -> warren_stream_server::Settings {
    warren_stream_server::Settings {
        product: config.amqp.product.clone(),
        version: config.amqp.version.clone(),
        frame_max: u32::try_from(config.stream.frame_max.get()).unwrap_or(u32::MAX),
        heartbeat: u16::try_from(config.stream.heartbeat.get().as_secs()).unwrap_or(u16::MAX),
        mechanisms: config.amqp.mechanisms.iter().map(|mechanism| mechanism.name()).collect(),
        anonymous: (config.users.anonymous_user.clone(), config.users.anonymous_password.clone()),
        advertised: advertisement(bound),
    }
}

fn advertisement(bound: &Description) -> Advertisement {
    let Advertised { host, port, .. } = bound.advertised.clone();
    Advertisement { listener: bound.name, host, port, follows_client: bound.follows_client }
}
