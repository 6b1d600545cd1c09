//! Connections to the brokers of one cluster, which are opened on demand.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use warren_kafka::messages::{find_coordinator, metadata};

use crate::connection::check;
use crate::{Address, Cause, Connection, Error, Options, Request};

/// After a timeout, requests to that broker fail immediately for this long, so that they do not delay all others.
const SILENCE: Duration = Duration::from_secs(10);

/// The knowledge that the clones of [`Brokers`] share.
#[derive(Debug, Default)]
struct Known {
    /// The `host:port` of each broker in the last metadata, by ID.
    brokers: BTreeMap<i32, String>,
    /// The time of each broker's last timeout.
    silent: HashMap<String, Instant>,
}

/// A client of a cluster. A clone opens its own connections, so that clones can send requests concurrently.
#[derive(Debug)]
pub struct Brokers {
    address: Address,
    options: Options,
    known: Arc<Mutex<Known>>,
    connections: BTreeMap<String, Connection>,
}

impl Clone for Brokers {
    fn clone(&self) -> Self {
        Self { known: Arc::clone(&self.known), ..Self::new(self.address.clone(), self.options) }
    }
}

fn authority(host: &str, port: i32) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[allow(clippy::missing_errors_doc, reason = "the variants of Cause describe them")]
impl Brokers {
    /// Creates the client without connecting.
    #[must_use]
    pub fn new(address: Address, options: Options) -> Self {
        Self { address, options, known: Arc::default(), connections: BTreeMap::new() }
    }

    /// The `host:port` of each broker in the last [metadata](Self::metadata), by ID.
    #[must_use]
    pub fn all(&self) -> BTreeMap<i32, String> {
        self.known.lock().brokers.clone()
    }

    /// Describes one topic or all of them, without creating any.
    pub async fn metadata(&mut self, topic: Option<&str>) -> Result<metadata::Response, Error> {
        let topics =
            topic.map(|name| vec![metadata::RequestTopic { name: Some(name.to_owned()), ..Default::default() }]);
        let request = metadata::Request { topics, allow_auto_topic_creation: false, ..Default::default() };
        let response = self.call(None, &request).await?;
        let brokers = response.brokers.iter().map(|broker| (broker.node_id, authority(&broker.host, broker.port)));
        self.known.lock().brokers = brokers.collect();
        Ok(response)
    }

    /// The `host:port` of a group's coordinator.
    pub async fn coordinator(&mut self, group: &str) -> Result<String, Error> {
        let found = self.call(None, &find_coordinator::Request { key: group.to_owned(), ..Default::default() }).await?;
        Ok(authority(&found.host, found.port))
    }

    /// Like [`Self::send`], but a response with an error code is an error.
    pub async fn call<R: Request>(&mut self, broker: Option<&str>, request: &R) -> Result<R::Response, Error> {
        let (broker, response) = self.route(broker, request).await?;
        check::<R>(&broker, response)
    }

    /// Sends a request to the broker at `host:port`. Without one, it is sent to one broker after another until one
    /// responds, so it must be safe to repeat.
    pub async fn send<R: Request>(&mut self, broker: Option<&str>, request: &R) -> Result<R::Response, Error> {
        Ok(self.route(broker, request).await?.1)
    }

    async fn route<R: Request>(&mut self, broker: Option<&str>, request: &R) -> Result<(String, R::Response), Error> {
        let mut candidates: Vec<String> = broker.map(str::to_owned).into_iter().collect();
        if broker.is_none() {
            candidates.extend(self.all().into_values());
            candidates.sort_by_key(|broker| !self.connections.contains_key(broker));
            let bootstrap = self.address.bootstrap.iter().filter(|broker| !candidates.contains(broker));
            candidates.append(&mut bootstrap.cloned().collect());
        }
        let mut failure = Error { broker: self.address.to_string(), cause: Cause::Timeout("finding a broker") };
        for (nth, broker) in candidates.into_iter().enumerate() {
            match self.exchange(&broker, request).await {
                Ok(response) => return Ok((broker, response)),
                // A broker that is down must not hide another's error, such as an untrusted certificate.
                Err(Error { cause: Cause::Io(error), .. })
                    if nth > 0 && error.kind() == std::io::ErrorKind::ConnectionRefused => {}
                Err(error) if error.is_transient() => failure = error,
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }

    async fn exchange<R: Request>(&mut self, broker: &str, request: &R) -> Result<R::Response, Error> {
        if self.known.lock().silent.get(broker).is_some_and(|since| since.elapsed() < SILENCE) {
            return Err(Error { broker: broker.to_owned(), cause: Cause::Timeout("an earlier request") });
        }
        // The connection is kept only after a response, so a cancelled or failed exchange closes it.
        let exchange = async {
            let mut connection = match self.connections.remove(broker).filter(|it| !it.is_expiring()) {
                Some(connection) => connection,
                None => Connection::open(&self.address, broker, self.options).await?,
            };
            let response = connection.send(request).await?;
            self.connections.insert(broker.to_owned(), connection);
            Ok(response)
        };
        let result: Result<R::Response, Error> = exchange.await;
        if let Err(Error { cause: Cause::Timeout(_), .. }) = &result {
            self.known.lock().silent.insert(broker.to_owned(), Instant::now());
        }
        result
    }
}
