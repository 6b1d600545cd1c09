//! The connection to the Redis server that accepts writes, which changes with every failover.

use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::sentinel::{Sentinel, SentinelNodeConnectionInfo};
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, ErrorKind, FromRedisValue, IntoConnectionInfo,
    RedisError, TlsMode,
};
use tokio::sync::Mutex;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// The timeout for connecting, and for each response.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How the primary is found.
pub(super) enum Deployment {
    /// One address. After a failover, DNS or a proxy may direct it to another server.
    Server(ConnectionInfo),
    Sentinel {
        sentinels: Vec<ConnectionInfo>,
        service: String,
        settings: SentinelNodeConnectionInfo,
    },
    Cluster(Vec<ConnectionInfo>),
}

impl Deployment {
    pub(super) fn server(uri: &str) -> Result<Self, RedisError> {
        Ok(Self::Server(parse(uri)?))
    }

    pub(super) fn cluster(nodes: &[impl AsRef<str>]) -> Result<Self, RedisError> {
        Ok(Self::Cluster(parse_all(nodes)?))
    }

    /// The host of `primary` is the name of the service.
    pub(super) fn sentinel(sentinels: &[impl AsRef<str>], primary: &str) -> Result<Self, RedisError> {
        let primary = parse(primary)?;
        let settings =
            SentinelNodeConnectionInfo::default().set_redis_connection_info(primary.redis_settings().clone());
        let (service, settings) = match primary.addr() {
            ConnectionAddr::Tcp(host, _) => (host.clone(), settings),
            ConnectionAddr::TcpTls { host, .. } => (host.clone(), settings.set_tls_mode(TlsMode::Secure)),
            _ => return Err((ErrorKind::InvalidClientConfig, "the primary's URI must name a Sentinel service").into()),
        };
        Ok(Self::Sentinel { sentinels: parse_all(sentinels)?, service, settings })
    }

    async fn connect(&self) -> Result<Connection, RedisError> {
        let client = match self {
            Self::Server(server) => Client::open(server.clone())?,
            Self::Sentinel { sentinels, service, settings } => {
                Sentinel::build(sentinels.clone())?.async_master_for(service, Some(settings)).await?
            }
            Self::Cluster(nodes) => {
                let client =
                    ClusterClient::builder(nodes.clone()).connection_timeout(TIMEOUT).response_timeout(TIMEOUT);
                return Ok(Connection::Cluster(client.build()?.get_async_connection().await?));
            }
        };
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(Some(TIMEOUT)).set_response_timeout(Some(TIMEOUT));
        Ok(Connection::Server(client.get_multiplexed_async_connection_with_config(&config).await?))
    }
}

fn parse_all(uris: &[impl AsRef<str>]) -> Result<Vec<ConnectionInfo>, RedisError> {
    uris.iter().map(|uri| parse(uri.as_ref())).collect()
}

fn parse(uri: &str) -> Result<ConnectionInfo, RedisError> {
    let info = uri.into_connection_info()?;
    // The redis crate uses the default provider, and panics if the application links two and installs none.
    if matches!(info.addr(), ConnectionAddr::TcpTls { .. }) && CryptoProvider::get_default().is_none() {
        // This fails only if another thread has just installed one.
        let _ = ring::default_provider().install_default();
    }
    Ok(info)
}

#[derive(Clone)]
enum Connection {
    Server(MultiplexedConnection),
    Cluster(ClusterConnection),
}

struct State {
    deployment: Deployment,
    connection: Option<Connection>,
    /// Counts connections, so that a late error does not close the successor of its connection.
    generation: u64,
}

/// Sends commands to the current primary.
pub(super) struct Primary(Mutex<State>);

impl Primary {
    pub(super) fn new(deployment: Deployment) -> Self {
        Self(Mutex::new(State { deployment, connection: None, generation: 0 }))
    }

    /// Runs an idempotent command. After an error, it looks for the primary again and retries once.
    pub(super) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, RedisError> {
        if let Ok(reply) = self.attempt(command).await {
            return Ok(reply);
        }
        self.attempt(command).await
    }

    async fn attempt<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, RedisError> {
        let (mut server, generation) = match self.connection().await? {
            // The cluster client follows redirections and failovers itself, and knows more nodes than the application
            // has listed.
            (Connection::Cluster(mut cluster), _) => return command.query_async(&mut cluster).await,
            (Connection::Server(server), generation) => (server, generation),
        };
        let error = match command.query_async(&mut server).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        // A demoted primary keeps its connections open, and answers READONLY on them indefinitely.
        let mut state = self.0.lock().await;
        if state.generation == generation {
            state.connection = None;
            if let Deployment::Server(node) = &state.deployment
                && error.redirect_node().is_some()
            {
                state.deployment = Deployment::Cluster(vec![node.clone()]);
            }
        }
        Err(error)
    }

    async fn connection(&self) -> Result<(Connection, u64), RedisError> {
        let mut state = self.0.lock().await;
        if let Some(connection) = &state.connection {
            return Ok((connection.clone(), state.generation));
        }
        let connection = state.deployment.connect().await?;
        state.connection = Some(connection.clone());
        state.generation += 1;
        Ok((connection, state.generation))
    }
}
