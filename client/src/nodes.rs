//! The broker's nodes, and the order in which connections try them.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use warren_amqp_client::{Client, ClientError, ConnectOptions, Uri};

use crate::backoff::Backoff;

/// The timeout for connecting to one node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The heartbeat interval in seconds. A dead connection is detected within two intervals.
const HEARTBEAT: u16 = 10;
/// The delays between rounds in which no node was reachable.
const RECONNECT: Backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(5) };

/// All nodes that the application knows.
#[derive(Debug)]
pub(crate) struct Nodes {
    uris: Vec<Uri>,
    name: Option<String>,
    /// When the last attempt at each node failed.
    failed: Mutex<Vec<Option<Instant>>>,
}

impl Nodes {
    pub(crate) fn new(uris: Vec<Uri>, name: Option<String>) -> Self {
        let failed = Mutex::new(vec![None; uris.len()]);
        Self { uris, name, failed }
    }

    /// Connects to a node that is believed to be up. Connections with different numbers prefer different nodes.
    pub(crate) async fn connect(&self, number: usize) -> Result<Client, ClientError> {
        let place = self.next(number);
        let connect_options = ConnectOptions {
            product: "warren-client",
            name: self.name.clone(),
            heartbeat: HEARTBEAT,
            timeout: CONNECT_TIMEOUT,
        };
        let connected = Client::connect(&self.uris[place], &connect_options).await;
        self.failed.lock()[place] = connected.is_err().then(Instant::now);
        connected
    }

    /// Retries [`Self::connect`] until it succeeds or all nodes reject the application. A rejection by one node is not
    /// final, because that node may have just started.
    pub(crate) async fn connect_with_retry(&self, number: usize) -> Result<Client, ClientError> {
        let mut rounds: u32 = 0;
        loop {
            let mut refused = 0;
            for _ in 0..self.uris.len() {
                let error = match self.connect(number).await {
                    Ok(client) => return Ok(client),
                    Err(error) => error,
                };
                // Log an outage at growing intervals.
                if rounds.is_power_of_two() {
                    tracing::warn!(%error, "cannot connect");
                }
                refused += usize::from(is_refusal(&error));
                if refused == self.uris.len() {
                    return Err(error);
                }
            }
            rounds += 1;
            tokio::time::sleep(RECONNECT.after(rounds)).await;
        }
    }

    /// The next node to try: the first one from this number on that has not failed, or else the one with the oldest
    /// failure.
    fn next(&self, number: usize) -> usize {
        let failed = self.failed.lock();
        let count = failed.len();
        let in_turn = (0..count).map(|place| (number + place) % count);
        in_turn.min_by_key(|place| failed[*place]).unwrap_or_default()
    }
}

/// The backoff between reconnections. A long-lived connection resets it.
#[derive(Debug)]
pub(crate) struct ReconnectBackoff {
    failed: u32,
    since: Instant,
}

impl ReconnectBackoff {
    pub(crate) fn new() -> Self {
        Self { failed: 0, since: Instant::now() }
    }

    /// Records that a connection was established.
    pub(crate) fn begin(&mut self) {
        self.since = Instant::now();
    }

    /// Resets the backoff after a connection has made progress.
    pub(crate) const fn reset(&mut self) {
        self.failed = 0;
    }

    /// Records a lost connection, and returns the delay before the next attempt.
    pub(crate) fn wait(&mut self) -> Duration {
        if self.since.elapsed() > RECONNECT.longest {
            self.reset();
        }
        self.failed += 1;
        RECONNECT.after(self.failed)
    }
}

/// Whether the node has rejected the application, for example because of a wrong password or an unknown virtual host.
fn is_refusal(error: &ClientError) -> bool {
    matches!(error, ClientError::Closed { code: 403 | 530, .. } | ClientError::NoMechanism { .. })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_failed_come_last() {
        let uris = ["amqp://a", "amqp://b", "amqp://c"].map(|uri| Uri::read(uri, "/").unwrap());
        let nodes = Nodes::new(uris.to_vec(), None);
        assert_eq!([0, 1, 2, 3].map(|number| nodes.next(number)), [0, 1, 2, 0]);
        let now = Instant::now();
        *nodes.failed.lock() = vec![Some(now), None, None];
        assert_eq!([0, 1, 2].map(|number| nodes.next(number)), [1, 1, 2]);
        *nodes.failed.lock() = vec![Some(now), Some(now + Duration::from_secs(1)), Some(now + Duration::from_secs(2))];
        assert_eq!(nodes.next(2), 0);
    }

    #[test]
    fn reconnect_delays_grow_until_they_are_reset() {
        let mut reconnect = ReconnectBackoff::new();
        let waits: Vec<Duration> = (0..10).map(|_| reconnect.wait()).collect();
        assert!(waits[0] <= RECONNECT.first && waits[9] >= RECONNECT.longest / 2, "{waits:?}");
        reconnect.reset();
        assert!(reconnect.wait() <= RECONNECT.first);
    }
}
