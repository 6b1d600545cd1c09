//! Binds a node's ports and loads their credentials. This comes first, so that a wrong address or file is reported before
//! anything else happens.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpListener;
use warren_broker::auth::Backends;
use warren_client_layer::listener::Listener;
use warren_config::{Config, HttpConfig};
use warren_http_server::{Additional, Encryption};
use warren_oauth::Tokens;
use warren_trust::Trust;

use crate::protocols::{self, Description};
use crate::{NodeError, settings};

/// Bound ports that are not served yet, and the means to authenticate their peers and clients.
pub(super) struct Sockets {
    pub(super) trust: Trust,
    pub(super) peer: TcpListener,
    pub(super) http: TcpListener,
    pub(super) amqp: Vec<Listener>,
    pub(super) optional: Vec<(Description, Listener)>,
    pub(super) https: Option<Encryption>,
    pub(super) additional: Additional,
    pub(super) tokens: Option<Arc<Tokens>>,
    pub(super) backends: Option<Arc<Backends>>,
}

impl Sockets {
    pub(super) fn bind(config: &Config) -> Result<Self, NodeError> {
        Ok(Self {
            trust: settings::trust(config).map_err(NodeError::Secret)?,
            peer: bind("peer.listen", config.peer.listen)?,
            http: bind("http.listen", config.http.listen)?,
            amqp: settings::amqp_listeners(config)?,
            optional: protocols::bind(config.protocol_listeners())?,
            https: settings::https(config)?,
            additional: additional_http(config)?,
            tokens: settings::tokens(config)?,
            backends: Backends::new(config)?.map(Arc::new),
        })
    }
}

fn bind(option: &'static str, address: SocketAddr) -> Result<TcpListener, NodeError> {
    let listener = warren_sockets::bind_tcp(address).and_then(TcpListener::from_std);
    listener.map_err(|error| NodeError::Address { option, value: address.to_string(), error })
}

/// Binds the HTTP listeners besides `http.listen`.
fn additional_http(config: &Config) -> Result<Additional, NodeError> {
    let mut additional = Additional::default();
    for address in config.http.tls_listen.iter().chain(&config.http.tls_also_listen) {
        additional.secured.push(bind("http.tls-listen", *address)?);
    }
    if let Some(address) = config.metrics.tls_listen {
        let server = Arc::new(warren_client_layer::tls::load(config.metrics.tls())?);
        additional.secured_metrics = Some((bind("metrics.tls-listen", address)?, server));
    }
    // This comes last, because its default port yields to configured ones.
    additional.metrics = metrics(&config.http)?;
    Ok(additional)
}

/// The listener where RabbitMQ's metrics are usually scraped. If its default port is taken, that
/// is an error only if the port was configured.
fn metrics(config: &HttpConfig) -> Result<Option<TcpListener>, NodeError> {
    const DEFAULT_HTTP_PORT: u16 = 15672;
    const DEFAULT_METRICS_PORT: u16 = 15692;
    if let Some(address) = config.metrics_listen {
        return bind("http.metrics-listen", address).map(Some);
    }
    if config.listen.port() != DEFAULT_HTTP_PORT {
        return Ok(None);
    }
    Ok(bind("http.metrics-listen", SocketAddr::new(config.listen.ip(), DEFAULT_METRICS_PORT)).ok())
}
