//! Binds and starts the listeners of the optional protocols.

use std::io;
use std::sync::Arc;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use warren_amqp10_server::Amqp10Server;
use warren_broker::auth::{Credentials, Proof};
use warren_client_layer::listener::Listener;
use warren_client_layer::websocket::Endpoint;
use warren_client_layer::{Advertisement, Clients, tls};
use warren_config::{Config, Protocol, WebSocketConfig};
use warren_membership::{Advertised, Membership, clock};
use warren_mqtt_server::MqttServer;
use warren_mqtt_state::MqttState;
use warren_stomp_server::{StompServer, Transport};
use warren_stream_server::StreamServer;

/// A bound listener.
pub(super) struct Bound {
    protocol: Protocol,
    /// The name under which the listener is listed and advertised.
    pub(super) name: &'static str,
    pub(super) listener: Listener,
    pub(super) advertised: Advertised,
    /// See [`Advertisement::follows_client`].
    follows_client: bool,
}

pub(super) fn bind(config: &Config) -> io::Result<Vec<Bound>> {
    let mut bound = Vec::new();
    for wanted in config.protocol_listeners() {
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
        bound.push(Bound {
            protocol: wanted.protocol,
            name,
            listener,
            advertised,
            follows_client: wanted.follows_client,
        });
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
    let (max_frame_size, prefers_text) = (max_frame_size.get(), accepts_text && !binary);
    Endpoint { path, subprotocols, origins, max_frame_size, accepts_text, prefers_text }
}

/// Starts to accept clients. `stop` closes their connections, and each task ends after the last of its own.
pub(super) fn spawn(
    bound: Vec<Bound>,
    config: &Config,
    clients: &Arc<Clients>,
    membership: &Membership,
    mqtt_state: &MqttState,
    stop: &CancellationToken,
) -> Vec<JoinHandle<()>> {
    warren_kafka_server::index_offsets(clients);
    let mut kafka = None;
    let stomp = |transport| {
        let product = format!("{}/{}", config.amqp.product, config.amqp.version);
        StompServer::handler(clients.registry(), config.stomp.clone(), product, transport)
    };
    let mqtt = |transport| {
        let proof = Proof::Password(config.users.anonymous_password.expose().to_owned().into());
        let anonymous = Credentials { user: config.users.anonymous_user.clone(), proof };
        MqttServer::handler(clients.registry(), config.mqtt.clone(), anonymous, mqtt_state.clone(), transport)
    };
    let spawn = |bound: Bound| {
        let handler = match bound.protocol {
            Protocol::Kafka => kafka
                .get_or_insert_with(|| start_kafka(config, clients, membership, stop))
                .handler(advertisement(&bound)),
            Protocol::Stream => StreamServer::handler(clients.registry(), stream(config, &bound)),
            Protocol::Mqtt => mqtt(warren_mqtt_server::Transport::Tcp),
            Protocol::WebMqtt => mqtt(warren_mqtt_server::Transport::WebSocket),
            Protocol::Stomp => stomp(Transport::Tcp),
            Protocol::WebStomp => stomp(Transport::WebSocket),
            Protocol::WebAmqp => Amqp10Server::websocket_handler(clients.registry(), super::settings::amqp10(config)),
        };
        bound.listener.spawn(Arc::clone(clients), handler, stop.clone())
    };
    bound.into_iter().map(spawn).collect()
}

/// Creates the server of all Kafka listeners, and starts its coordinator.
fn start_kafka(
    config: &Config,
    clients: &Arc<Clients>,
    membership: &Membership,
    stop: &CancellationToken,
) -> Arc<warren_kafka_server::Server> {
    let lease = membership.lease();
    let has_lease = Box::new(move || lease.borrow().micros_since(clock::now()) > 0);
    let server = warren_kafka_server::Server::new(Arc::clone(clients), config, has_lease);
    tokio::spawn(stop.clone().run_until_cancelled_owned(server.coordinate()));
    server
}

fn stream(config: &Config, bound: &Bound) -> warren_stream_server::Settings {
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

fn advertisement(bound: &Bound) -> Advertisement {
    let Advertised { host, port, .. } = bound.advertised.clone();
    Advertisement { listener: bound.name, host, port, follows_client: bound.follows_client }
}
