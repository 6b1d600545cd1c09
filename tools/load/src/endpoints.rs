//! Connects the clients of the load generator to their brokers.

use std::time::{Duration, Instant};

use warren_amqp_client::{Client, ClientError, ConnectOptions, DEFAULT_TIMEOUT, Socket, Uri};

use super::LoadError;

/// Pause between two attempts to connect.
const RETRY: Duration = Duration::from_millis(20);

/// Opens a connection with the client's default timeout.
pub(crate) async fn connect(uri: &Uri) -> Result<Client, ClientError> {
    connect_within(uri, DEFAULT_TIMEOUT).await
}

const fn options(timeout: Duration) -> ConnectOptions {
    ConnectOptions { product: "warren load generator", name: None, heartbeat: 0, timeout }
}

/// Heartbeats are off unless the URI enables them, since a run is short. A client with heartbeats
/// wants to detect a silent broker quickly, so they also limit the time to connect.
async fn connect_within(uri: &Uri, reply_timeout: Duration) -> Result<Client, ClientError> {
    let connect_options = options(reply_timeout);
    let connecting = Client::connect(uri, &connect_options);
    let Some(heartbeat) = uri.heartbeat.filter(|seconds| *seconds > 0) else { return connecting.await };
    let silence = Duration::from_secs(2 * u64::from(heartbeat));
    let late = |_| Err(ClientError::Late { uri: uri.clone().into(), what: "connection", silence });
    tokio::time::timeout(silence, connecting).await.unwrap_or_else(late)
}

/// A client's brokers, tried in turn.
#[derive(Debug)]
pub(super) struct Endpoints {
    uris: Vec<Uri>,
    /// Index of the broker that is connected or tried next.
    next: usize,
    /// How long to keep trying; `None` means a single attempt.
    timeout: Option<Duration>,
    /// When the first of the failed attempts ended.
    failing_since: Option<Instant>,
}

impl Endpoints {
    pub(super) fn new(uris: &[Uri], reconnect: bool, timeout: Duration) -> Self {
        Self { uris: uris.to_vec(), next: 0, timeout: reconnect.then_some(timeout), failing_since: None }
    }

    /// The current broker, and the timeout for its replies. A client that reconnects waits no longer
    /// for a reply than it would keep retrying: a node without a majority may never reply.
    fn current(&self) -> Result<(&Uri, Duration), LoadError> {
        let uri = self.uris.get(self.next % self.uris.len().max(1)).ok_or(LoadError::NoUri)?;
        Ok((uri, self.timeout.map_or(DEFAULT_TIMEOUT, |limit| limit.min(DEFAULT_TIMEOUT))))
    }

    /// Makes one attempt to connect to the current broker with AMQP 0-9-1.
    pub(super) async fn connect(&self) -> Result<Client, LoadError> {
        let (uri, timeout) = self.current()?;
        Ok(connect_within(uri, timeout).await?)
    }

    /// Makes one attempt to open a socket to the current broker. The caller performs the handshake.
    pub(super) async fn socket(&self) -> Result<(Socket, ConnectOptions), LoadError> {
        let (uri, timeout) = self.current()?;
        Ok((Socket::connect(uri, timeout).await?, options(timeout)))
    }

    /// Notes that the connection was lost, so that the next broker is tried first.
    pub(super) fn lost(&mut self) {
        self.next += 1;
    }

    /// Handles the result of an attempt to connect; `None` means that the next broker is to be
    /// tried.
    ///
    /// # Errors
    /// The attempt failed, and so have all others for as long as `timeout` allows.
    pub(super) async fn on_attempt<T>(&mut self, opened: Result<T, LoadError>) -> Result<Option<T>, LoadError> {
        let error = match opened {
            Ok(opened) => {
                self.failing_since = None;
                return Ok(Some(opened));
            }
            Err(error) => error,
        };
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        if self.timeout.is_none_or(|timeout| since.elapsed() > timeout) {
            return Err(error);
        }
        self.next += 1;
        tokio::time::sleep(RETRY).await;
        Ok(None)
    }
}
