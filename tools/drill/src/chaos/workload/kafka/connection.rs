//! Retries Kafka requests on other nodes, so producer IDs and offsets outlive a connection.

use std::io;
use std::time::{Duration, Instant};

use warren_amqp_client::ClientError;
use warren_kafka::messages::find_coordinator;
use warren_kafka_client::{Address, Connection, Error, Options, Request};

use crate::chaos::workload::flow::{Client, OPTIONS};

const CONNECTION: Options = Options { client_id: OPTIONS.product, timeout: OPTIONS.timeout };
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The time without a successful request after which a client gives up.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);

/// The node that receives a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// A random node, which forwards the request to the partition's leader.
    Any,
    /// The coordinator of all groups and transactions of the virtual host.
    Coordinator,
}

/// The client's error inside the one that all flows report.
pub(super) fn cause(error: &ClientError) -> Option<&Error> {
    let ClientError::Io { error, .. } = error else { return None };
    error.get_ref()?.downcast_ref()
}

/// A client's connections to the cluster.
pub(super) struct Kafka {
    pub(super) client: Client,
    /// By [`Target`].
    connections: [Option<Connection>; 2],
    failing_since: Option<Instant>,
}

impl Kafka {
    pub(super) async fn connect(client: Client) -> Result<Self, ClientError> {
        let mut kafka = Self { client, connections: [None, None], failing_since: None };
        kafka.connections[Target::Any as usize] = Some(kafka.open(Target::Any).await?);
        Ok(kafka)
    }

    /// Sends a request that is safe to repeat, and retries it after transient errors.
    pub(super) async fn call<R: Request>(&mut self, target: Target, request: &R) -> Result<R::Response, ClientError> {
        loop {
            match self.call_once(target, request).await {
                Err(error) if cause(&error).is_none_or(Error::is_transient) => self.back_off(error).await?,
                result => return result,
            }
        }
    }

    /// Sends a request. An error closes the connection.
    pub(super) async fn call_once<R: Request>(
        &mut self,
        target: Target,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let mut connection = match self.connections[target as usize].take() {
            Some(connection) => connection,
            None => self.open(target).await?,
        };
        let response = connection.call(request).await.map_err(|error| self.failed(error))?;
        self.connections[target as usize] = Some(connection);
        self.failing_since = None;
        Ok(response)
    }

    /// Records an error for the report, and waits before the next attempt. Returns it after [`RETRY_TIMEOUT`].
    pub(super) async fn back_off(&mut self, error: ClientError) -> Result<(), ClientError> {
        if self.failing_since.get_or_insert_with(Instant::now).elapsed() > RETRY_TIMEOUT {
            return Err(error);
        }
        *self.client.running.last_error.lock() = Some(error.to_string());
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }

    async fn open(&mut self, target: Target) -> Result<Connection, ClientError> {
        self.client.choose_node();
        let address = Address::from(self.client.uri.clone());
        let key = self.client.name().to_owned();
        let opened = async {
            let mut connection = Connection::open(&address, &address.login.authority, CONNECTION).await?;
            if target == Target::Coordinator {
                let found = connection.call(&find_coordinator::Request { key, ..Default::default() }).await?;
                return Connection::open(&address, &format!("{}:{}", found.host, found.port), CONNECTION).await;
            }
            Ok(connection)
        };
        opened.await.map_err(|error| self.failed(error))
    }

    fn failed(&self, error: Error) -> ClientError {
        ClientError::Io { uri: self.client.uri.clone().into(), error: io::Error::other(error) }
    }
}
