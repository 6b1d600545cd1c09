//! A flow is one publisher, the consumers of its messages, and their ledger.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use serde_json::{Value, json};
use tokio::sync::watch;
use warren_amqp_client::{ClientError, ConnectOptions, Socket, Uri};

use super::Endpoints;
use crate::chaos::ledger::{Delivery, Guarantees, Ledger, Message};

/// The timeout for connecting and for replies to requests. Confirms and deliveries have none, so that a stall shows.
pub(in crate::chaos) const OPTIONS: ConnectOptions =
    ConnectOptions { product: "warren chaos drill", name: None, heartbeat: 0, timeout: Duration::from_secs(10) };
/// The pause between two batches of a publisher.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The life of one connection. After it has failed, it runs again on a random node.
pub(in crate::chaos) type Session = fn(Client) -> Pin<Box<dyn Future<Output = Result<(), ClientError>> + Send>>;

/// The stage of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::chaos) enum Phase {
    Faults,
    /// The faults have ended. Each publisher stops after one more confirm, and all consumers run.
    Drain,
}

/// A consumer of a flow.
#[derive(Clone, Copy, Debug)]
pub(in crate::chaos) struct Reader {
    pub(in crate::chaos) session: Session,
    pub(in crate::chaos) site: usize,
    /// The ledger's copy that it consumes. Competing consumers have the same.
    pub(in crate::chaos) copy: usize,
    pub(in crate::chaos) starts: Phase,
}

impl Reader {
    /// A consumer of copy 0 at the first site that runs during the faults.
    pub(super) const fn live(session: Session) -> Self {
        Self { session, site: 0, copy: 0, starts: Phase::Faults }
    }

    /// The same, but it starts only when the faults have ended.
    pub(super) const fn late(session: Session) -> Self {
        Self { starts: Phase::Drain, ..Self::live(session) }
    }
}

/// The description of a flow.
#[derive(Clone, Debug)]
pub(in crate::chaos) struct Flow {
    /// The name of its queue, exchange or topic.
    pub(in crate::chaos) name: String,
    pub(in crate::chaos) vhost: &'static str,
    /// The configuration section of the listener that its clients use.
    pub(in crate::chaos) listener: &'static str,
    /// Its queues, exchanges and bindings, each with its section in a definitions file.
    pub(in crate::chaos) definitions: Vec<(&'static str, Value)>,
    pub(in crate::chaos) guarantees: Guarantees,
    /// Runs until it succeeds, before the first publish.
    pub(in crate::chaos) prepare: Option<Session>,
    pub(in crate::chaos) publisher: Session,
    pub(in crate::chaos) readers: Vec<Reader>,
    /// The publisher pauses after this many confirms, until the faults have ended.
    pub(in crate::chaos) backlog: Option<usize>,
    /// The largest body in bytes. Most are much smaller.
    pub(in crate::chaos) max_size: usize,
    /// The most messages that the publisher sends before it waits for their confirms.
    pub(in crate::chaos) max_batch: usize,
}

impl Flow {
    /// A flow in the default virtual host, without definitions, and with the guarantees of a queue.
    pub(super) fn new(name: &str, listener: &'static str, publisher: Session, readers: &[Reader]) -> Self {
        Self {
            name: name.to_owned(),
            vhost: "/",
            listener,
            definitions: Vec::new(),
            guarantees: Guarantees::QUEUE,
            prepare: None,
            publisher,
            readers: readers.to_vec(),
            backlog: None,
            max_size: 8 << 10,
            max_batch: 8,
        }
    }

    /// Adds a durable queue with the flow's name.
    pub(super) fn queue(self, arguments: &Value) -> Self {
        let name = self.name.clone();
        self.define("queues", json!({"name": name, "durable": true, "auto_delete": false, "arguments": arguments}))
    }

    pub(super) fn define(mut self, section: &'static str, mut object: Value) -> Self {
        object["vhost"] = self.vhost.into();
        self.definitions.push((section, object));
        self
    }
}

/// A flow during a run.
#[derive(Debug)]
pub(in crate::chaos) struct Running {
    pub(in crate::chaos) flow: Flow,
    pub(in crate::chaos) ledger: Mutex<Ledger>,
    /// The first sequence number after the faults, once they have ended.
    pub(in crate::chaos) drain_from: watch::Sender<Option<u64>>,
    /// The last error of any of its clients, for the report.
    pub(in crate::chaos) last_error: Mutex<Option<String>>,
}

impl Running {
    pub(in crate::chaos) fn new(flow: Flow, ledger: Ledger) -> Arc<Self> {
        let ledger = Mutex::new(ledger);
        let drain_from = watch::Sender::new(None);
        Arc::new(Self { flow, ledger, drain_from, last_error: Mutex::default() })
    }

    /// Enters [`Phase::Drain`].
    pub(in crate::chaos) fn begin_drain(&self) {
        let published = self.ledger.lock().published();
        self.drain_from.send_replace(Some(published));
    }

    /// Why the drain is not complete yet, if it is not.
    pub(in crate::chaos) fn undrained(&self) -> Option<String> {
        if self.has_recovered() {
            self.ledger.lock().missing()
        } else {
            Some("the publisher gets no confirms".to_owned())
        }
    }

    pub(super) fn is_draining(&self) -> bool {
        self.drain_from.borrow().is_some()
    }

    /// Waits until the faults have ended.
    pub(super) async fn draining(&self) {
        // The sender is in `self`, so the wait cannot fail.
        let _ = self.drain_from.subscribe().wait_for(Option::is_some).await;
    }

    /// Whether a message that was published after the faults has been confirmed.
    pub(in crate::chaos) fn has_recovered(&self) -> bool {
        let from = *self.drain_from.borrow();
        from.is_some() && self.ledger.lock().confirmed().next_back() >= from
    }
}

/// The context of one connection of a flow.
pub(in crate::chaos) struct Client {
    pub(super) running: Arc<Running>,
    /// The flow's listener on a random node, with the login and the virtual host.
    pub(super) uri: Uri,
    pub(super) random: SmallRng,
    pub(super) endpoints: Endpoints,
    pub(super) site: usize,
    pub(super) copy: usize,
}

impl Client {
    /// Selects another random node for the next connection.
    pub(super) fn choose_node(&mut self) {
        if let Some(uri) = self.endpoints.choose(&self.running.flow, self.site, &mut self.random) {
            self.uri = uri;
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.running.flow.name
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.running.ledger.lock()
    }

    pub(super) async fn socket(&self) -> Result<Socket, ClientError> {
        Socket::connect(&self.uri, OPTIONS.timeout).await
    }

    /// Waits until the publisher is to send more. It must send each message at most once, in order, and only after
    /// all earlier ones on this connection have been answered.
    pub(super) async fn next_batch(&mut self) -> Vec<Message> {
        let flow = &self.running.flow;
        match flow.backlog {
            Some(backlog) if self.ledger().confirmed().count() < backlog => {}
            Some(_) => self.running.draining().await,
            None => tokio::time::sleep(BATCH_INTERVAL).await,
        }
        if self.running.has_recovered() {
            return std::future::pending().await;
        }
        let count = self.random.random_range(1..=flow.max_batch);
        let mut size = || {
            let limit = if self.random.random_ratio(1, 8) { flow.max_size } else { flow.max_size / 64 };
            self.random.random_range(0..=limit)
        };
        let mut ledger = self.running.ledger.lock();
        (0..count).map(|_| ledger.publish(size())).collect()
    }

    /// Records a delivery. Call it before the acknowledgement is sent.
    pub(super) fn deliver(&self, body: &[u8], delivery: Delivery) {
        self.ledger().deliver(self.copy, body, delivery);
    }
}
