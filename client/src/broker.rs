//! The application's handle to the broker.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument;
use warren_amqp_client::{Client, ClientError, Uri, UriError};

use crate::MessageError;
use crate::consumer::Consumer;
use crate::message::{Kind, Message};
use crate::nodes::Nodes;
use crate::observe::{self, Measurement};
use crate::publisher::{Counters, MAX_QUEUED, Origin, PendingSend, PublishingConnection, SendError, check_header_size};
use crate::topology::Topology;

const CLOSED: &str = "the application has closed it";
/// The frame size that the test double assumes, which is the largest that this client negotiates.
const FRAME_MAX: u32 = 128 << 10;

/// An error from connecting to the broker, declaring a topology or acquiring a lease.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// A URI is invalid.
    #[error(transparent)]
    Uri(#[from] UriError),
    /// No URI was given.
    #[error("no address of a broker was given")]
    NoUri,
    /// A name is too long for AMQP.
    #[error(transparent)]
    Name(#[from] MessageError),
    /// The node is unreachable, or has rejected the request.
    #[error(transparent)]
    Connection(#[from] ClientError),
}

/// The publishing counters of a [`Broker`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Messages sent, including resends.
    pub sent: u64,
    /// Messages that the broker has confirmed.
    pub confirmed: u64,
    /// Messages that were returned because no queue is bound for them.
    pub unroutable: u64,
    /// Messages that a queue has refused.
    pub refused: u64,
    /// Connections opened for publishing, including reconnections.
    pub connections: u64,
}

/// A builder for a [`Broker`], created by [`Broker::to`].
#[derive(Clone, Debug)]
pub struct Options {
    uris: Vec<String>,
    name: Option<String>,
    connections: usize,
    window: usize,
    send_timeout: Duration,
}

impl Options {
    /// Sets the name that the broker shows for the application's connections.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the number of publishing connections, which are spread over the nodes. Messages with the same exchange and
    /// routing key use the same connection, and so stay in order. Default: 1.
    #[must_use]
    pub fn connections(mut self, count: usize) -> Self {
        self.connections = count.max(1);
        self
    }

    /// Sets the maximum number of unconfirmed messages per connection. Default: 1,000. An outbox has limits of its own.
    #[must_use]
    pub fn window(mut self, messages: usize) -> Self {
        self.window = messages.max(1);
        self
    }

    /// Sets the timeout for sending a message, including any reconnection. Default: 30 s.
    #[must_use]
    pub fn send_timeout(mut self, timeout: Duration) -> Self {
        self.send_timeout = timeout;
        self
    }

    /// An alias of [`Self::send_timeout`].
    #[deprecated(note = "use `send_timeout`")]
    #[must_use]
    pub fn patience(self, time: Duration) -> Self {
        self.send_timeout(time)
    }

    /// Connects to one of the nodes. If a connection is lost later, the client reconnects automatically.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(self) -> Result<Broker, ConnectError> {
        let uris = self.uris.iter().flat_map(|uris| uris.split(',')).map(|uri| Uri::read(uri.trim(), "/"));
        let uris: Vec<Uri> = uris.collect::<Result<_, _>>()?;
        if uris.is_empty() {
            return Err(ConnectError::NoUri);
        }
        let tries = uris.len();
        let nodes = Arc::new(Nodes::new(uris, self.name));
        let mut first = nodes.connect(0).await;
        for _ in 1..tries {
            if first.is_ok() {
                break;
            }
            first = nodes.connect(0).await;
        }
        // This connection only serves to report a wrong address or password immediately.
        drop(first?.close().await);
        let stats = Arc::<Counters>::default();
        let stop = watch::Sender::new(false);
        let publishers = (0..self.connections).map(|number| {
            let (to, inbox) = mpsc::channel(MAX_QUEUED);
            let publisher =
                PublishingConnection::new(number, Arc::clone(&nodes), inbox, self.window, Arc::clone(&stats));
            tokio::spawn(publisher.run(stop.subscribe()));
            to
        });
        let publishers = publishers.collect();
        Ok(Broker {
            inner: Arc::new(Inner { nodes, publishers, stop, stats, send_timeout: self.send_timeout, recorded: None }),
        })
    }
}

/// A handle to the broker that reconnects automatically. Clones share the same connections. Call [`close`](Self::close)
/// before the program exits.
#[derive(Clone, Debug)]
pub struct Broker {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    nodes: Arc<Nodes>,
    publishers: Vec<mpsc::Sender<PendingSend>>,
    /// Signals the publishing tasks to stop. Each task holds a receiver until it has exited.
    stop: watch::Sender<bool>,
    stats: Arc<Counters>,
    send_timeout: Duration,
    /// The messages of a [test double](Broker::recording).
    recorded: Option<Mutex<Vec<Message>>>,
}

impl Broker {
    /// Returns a builder for a connection to `uris`: one AMQP URI, or several separated by commas.
    #[must_use]
    pub fn to(uris: impl Into<String>) -> Options {
        Options {
            uris: vec![uris.into()],
            name: None,
            connections: 1,
            window: 1000,
            send_timeout: Duration::from_secs(30),
        }
    }

    /// Connects with default options.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(uris: impl Into<String>) -> Result<Self, ConnectError> {
        Self::to(uris).connect().await
    }

    /// Creates a test double that needs no broker. It accepts every valid message, also from an outbox, and keeps it for
    /// [`recorded`](Self::recorded). Declarations have no effect, and consumers receive nothing.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use warren_client::{Broker, Message};
    ///
    /// let broker = Broker::recording();
    /// broker.send(Message::to_queue("orders").json(&17)?).await?;
    /// assert_eq!(broker.recorded()[0].to_delivery("orders").json::<u32>()?, 17);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn recording() -> Self {
        let nodes = Arc::new(Nodes::new(Vec::new(), None));
        let (publishers, stop, stats, send_timeout) = Default::default();
        Self {
            inner: Arc::new(Inner { nodes, publishers, stop, stats, send_timeout, recorded: Some(Mutex::default()) }),
        }
    }

    /// The messages that a [test double](Self::recording) has accepted, in order. A real broker has none.
    #[must_use]
    pub fn recorded(&self) -> Vec<Message> {
        self.inner.recorded.as_ref().map(|recorded| recorded.lock().clone()).unwrap_or_default()
    }

    /// Sends a message, and waits until the broker confirms that a queue has accepted it. A [`rapid`](Message::rapid)
    /// message is not awaited.
    ///
    /// Many tasks may send concurrently. To keep messages in order, send them from one task.
    ///
    /// # Errors
    /// See [`SendError`].
    pub async fn send(&self, message: Message) -> Result<(), SendError> {
        let deadline = Deadline::after(self.inner.send_timeout);
        let watch = Measurement::sending(&message);
        let sent = async { self.begin(&message, deadline, Origin::Application).await?.end().await };
        let result = sent.instrument(observe::sending(&message)).await;
        watch.sent(&result);
        result
    }

    /// Sends messages in order, without waiting for each confirm, so that they share one round trip. Returns one result
    /// per message, in the same order.
    pub async fn send_all(&self, messages: impl IntoIterator<Item = Message>) -> Vec<Result<(), SendError>> {
        let deadline = Deadline::after(self.inner.send_timeout);
        let mut in_flight = Vec::new();
        for message in messages {
            in_flight.push(self.begin_measured(&message, deadline, Origin::Application).await);
        }
        let mut results = Vec::with_capacity(in_flight.len());
        for sending in in_flight {
            results.push(sending.end().await);
        }
        results
    }

    /// Like [`begin`](Self::begin), with a span and metrics.
    pub(crate) async fn begin_measured(&self, message: &Message, deadline: Deadline, origin: Origin) -> MeasuredSend {
        let watch = Measurement::sending(message);
        let begun = self.begin(message, deadline, origin).instrument(observe::sending(message)).await;
        MeasuredSend { watch, begun }
    }

    pub(crate) fn send_timeout(&self) -> Duration {
        self.inner.send_timeout
    }

    /// Queues a message on its connection, which reports the result by the deadline.
    async fn begin(&self, message: &Message, deadline: Deadline, origin: Origin) -> Result<InFlight, SendError> {
        let Deadline { send_timeout, until } = deadline;
        if let Some(recorded) = &self.inner.recorded {
            check_header_size(&message.encode()?, FRAME_MAX)?;
            recorded.lock().push(message.clone());
            return Ok(InFlight(None));
        }
        let publishers = &self.inner.publishers;
        let place = match publishers.len() {
            1 => 0,
            count => {
                let mut hasher = DefaultHasher::new();
                (&message.exchange, &message.routing_key).hash(&mut hasher);
                usize::try_from(hasher.finish() % count as u64).unwrap_or_default()
            }
        };
        let (answer, answered) = match message.kind {
            Kind::Rapid => (None, None),
            Kind::Confirmed => {
                let (answer, answered) = oneshot::channel();
                (Some(answer), Some(answered))
            }
        };
        let sending = PendingSend { number: None, message: message.encode()?, send_timeout, until, answer, origin };
        let closed = || SendError::Connection(CLOSED.to_owned());
        match publishers[place].try_send(sending) {
            Ok(()) => {}
            Err(TrySendError::Full(sending)) => {
                let sent = timeout_at(until, publishers[place].send(sending)).await;
                sent.map_err(|_| SendError::Unconfirmed(send_timeout))?.map_err(|_| closed())?;
            }
            Err(TrySendError::Closed(_)) => return Err(closed()),
        }
        Ok(InFlight(answered))
    }

    /// Declares exchanges, queues and bindings.
    ///
    /// # Errors
    /// The broker is unreachable, an exchange or queue exists with other arguments, or a name is too long.
    pub async fn declare(&self, topology: &Topology) -> Result<(), ConnectError> {
        if self.inner.recorded.is_some() {
            return Ok(());
        }
        let mut client = self.channel().await?;
        topology.declare(&mut client).await?;
        Ok(client.close().await?)
    }

    /// Returns a builder for a consumer of `queue`.
    #[must_use]
    pub fn consumer(&self, queue: impl Into<String>) -> Consumer {
        Consumer::new(self.clone(), queue.into())
    }

    /// Waits for the results of all sent messages, and closes the publishing connections of this handle and all its
    /// clones. Later sends fail.
    ///
    /// Consumers and outboxes keep running. Stop them first, because they also send messages.
    pub async fn close(self) {
        self.inner.stop.send_replace(true);
        self.inner.stop.closed().await;
    }

    /// Returns the publishing counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.inner.stats.read()
    }

    /// Opens a separate connection.
    pub(crate) async fn channel(&self) -> Result<Client, ClientError> {
        match timeout(self.inner.send_timeout, self.inner.nodes.connect_with_retry(0)).await {
            Ok(connected) => connected,
            // One more attempt, to obtain an error that explains the timeout.
            Err(_) => self.inner.nodes.connect(0).await,
        }
    }

    pub(crate) fn nodes(&self) -> &Arc<Nodes> {
        &self.inner.nodes
    }
}

/// When a send times out.
#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    send_timeout: Duration,
    until: Instant,
}

impl Deadline {
    pub(crate) fn after(send_timeout: Duration) -> Self {
        Self { send_timeout, until: Instant::now() + send_timeout }
    }
}

/// A send whose result is reported to the metrics.
pub(crate) struct MeasuredSend {
    watch: Measurement,
    begun: Result<InFlight, SendError>,
}

impl MeasuredSend {
    pub(crate) async fn end(self) -> Result<(), SendError> {
        let result = match self.begun {
            Ok(in_flight) => in_flight.end().await,
            Err(error) => Err(error),
        };
        self.watch.sent(&result);
        result
    }
}

/// A message that is queued on its connection.
struct InFlight(Option<oneshot::Receiver<Result<(), SendError>>>);

impl InFlight {
    async fn end(self) -> Result<(), SendError> {
        let Some(answered) = self.0 else { return Ok(()) };
        answered.await.unwrap_or_else(|_| Err(SendError::Connection(CLOSED.to_owned())))
    }
}
