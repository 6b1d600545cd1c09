//! Keeps the bindings of a link's buffer at the upstream in sync with its [`Subscription`]. A separate connection lets
//! messages flow meanwhile.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;
use warren_amqp::{Arguments, FieldTable, ShortStr, exchange, queue};
use warren_amqp_client::{CHANNEL, Client, ClientError, Uri};
use warren_broker::sites::identity::is_warren;
use warren_broker::sites::supports_links;

use super::connector::Connector;
use super::endpoints::{self, COMMAND_INVALID, INEQUIVALENT};
use super::inlet::{Inlet, Slot};
use super::plan::{Federated, Naming};
use super::state::{Binding, LinkState};
use super::subscription::{Subscription, TapKind};

/// How often the upstream's objects are asserted again, because someone may have deleted them.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of pipelined requests, and of bindings that one check asserts.
const BATCH: usize = 256;
/// The delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often heartbeats are checked.
const TICK: Duration = Duration::from_millis(250);

const COMPETES: &str = "the upstream gives each message of this exchange type to its own queues or to the link, \
     never to both; upgrade it to this version of Warren";

/// The task that binds one link's buffer.
pub(super) struct Binder<'a> {
    pub(super) connector: &'a Connector,
    pub(super) uri: &'a Uri,
    /// The link's name.
    pub(super) name: String,
    pub(super) from: &'a Federated,
    pub(super) wanted: watch::Receiver<Arc<Subscription>>,
    pub(super) state: &'a LinkState,
}

impl Binder<'_> {
    /// Follows the subscription until the future is dropped.
    pub(super) async fn run(mut self) -> Infallible {
        // Only the first attempt declares a permanent exchange at the upstream, so that a deletion there is not undone.
        let mut may_declare = true;
        let mut last_error = None;
        loop {
            let Err(error) = self.attempt(&mut may_declare).await;
            let error = format!("source: cannot bind the link's queue: {error}");
            if last_error.as_ref() != Some(&error) {
                warn!(link = self.name, error, "link receives no new messages");
            }
            self.state.failed_to_bind(last_error.insert(error).clone());
            sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(&mut self, may_declare: &mut bool) -> Result<Infallible, ClientError> {
        if *may_declare {
            endpoints::ensure_exchange(self.connector, self.uri, &self.name, self.from).await?;
            *may_declare = self.from.flags.auto_delete || !self.from.flags.durable;
        }
        let mut client = self.connector.connect(self.uri, &self.name).await?;
        let has_taps = supports_links(client.server_properties());
        let filters = !is_warren(client.server_properties()) && self.has_federation_plugin().await?;
        // When RabbitMQ takes the buffer back, it first deletes the inlet that it did not use last; a new node deletes `B`.
        // The other one must be bound then, so a link that finds `B` maintains both.
        let second = Inlet { tap: None, slot: Slot::B };
        let has_second =
            self.from.naming != Naming::Former && endpoints::has_exchange(&mut client, second.name(self.from)).await?;
        let mut session = Session { client, from: self.from, filters, unanswered: 0 };
        let mut bound = None::<(Option<TapKind>, Arc<Subscription>)>;
        let mut checked = Instant::now();
        let mut next = 0;
        loop {
            let wanted = Arc::clone(&self.wanted.borrow_and_update());
            let tap = wanted.tap.filter(|_| has_taps);
            let inlets = [Inlet { tap, slot: Slot::A }, second];
            let inlets = if has_second && tap.is_none() { &inlets[..] } else { &inlets[..1] };
            match bound.replace((tap, Arc::clone(&wanted))).filter(|(known, _)| *known == tap) {
                None => session.rebuild(tap, inlets, &wanted).await?,
                Some((_, known)) if !Arc::ptr_eq(&known, &wanted) => {
                    for inlet in inlets {
                        session.update(*inlet, &known, &wanted).await?;
                    }
                }
                Some(_) => {}
            }
            if checked.elapsed() >= CHECK_INTERVAL {
                for inlet in inlets {
                    session.bind(*inlet, wanted.bindings.iter().skip(next).take(BATCH)).await?;
                }
                session.await_answers().await?;
                checked = Instant::now();
                next = Some(next + BATCH).filter(|at| *at < wanted.bindings.len()).unwrap_or(0);
            }
            let competes = wanted.picks_one_binding && tap.is_none();
            self.state.bound(if competes { Binding::Partial(COMPETES) } else { Binding::Complete });
            let changed = async { self.wanted.changed().await.ok() };
            let wake = async {
                tokio::select! {
                    Some(()) = changed => {}
                    () = sleep(TICK) => {}
                }
            };
            session.client.turn(wake).await?;
            while session.client.next_frame()?.is_some() {}
            session.client.keep_alive()?;
        }
    }

    /// Whether the upstream has the exchange type of RabbitMQ's plugin. RabbitMQ 3 closes the connection if it does not.
    async fn has_federation_plugin(&self) -> Result<bool, ClientError> {
        let inlet = Inlet { tap: None, slot: Slot::A };
        let Some(declare) = inlet.filtering_declaration(self.from) else { return Ok(false) };
        let exchange = ShortStr::truncated(&format!("{} test", self.from.queue.name));
        let delete = exchange::Delete { exchange: exchange.clone(), ..Default::default() };
        let mut client = self.connector.connect(self.uri, &self.name).await?;
        client.call(CHANNEL, &delete).await?;
        match client.call(CHANNEL, &exchange::Declare { exchange, ..declare }).await {
            Err(ClientError::Closed { code: COMMAND_INVALID | INEQUIVALENT, .. }) => return Ok(false),
            declared => declared?,
        };
        client.call(CHANNEL, &delete).await?;
        client.close().await.map(|()| true)
    }
}

/// Removes all bindings of a buffer.
pub(super) async fn unbind_all(client: Client, from: &Federated) -> Result<(), ClientError> {
    let mut session = Session { client, from, filters: false, unanswered: 0 };
    session.delete(&Inlet::all()).await?;
    session.await_answers().await?;
    session.client.close().await
}

type Bound<'a> = (&'a (String, Vec<u8>), &'a FieldTable);

/// A connection that pipelines its requests. The broker handles them in order, and closes the channel at the first failure.
struct Session<'a> {
    client: Client,
    from: &'a Federated,
    /// Whether the upstream has RabbitMQ's federation plugin.
    filters: bool,
    unanswered: usize,
}

impl Session<'_> {
    async fn send(&mut self, request: &impl Arguments) -> Result<(), ClientError> {
        self.client.out.arguments(CHANNEL, request);
        self.unanswered += 1;
        if self.unanswered >= BATCH { self.await_answers().await } else { Ok(()) }
    }

    async fn await_answers(&mut self) -> Result<(), ClientError> {
        while self.unanswered > 0 {
            self.client.answer(CHANNEL).await?;
            self.unanswered -= 1;
            self.client.keep_alive()?;
        }
        Ok(())
    }

    /// Replaces the bindings without knowing them: another node or RabbitMQ may have made them, with inlets of any type,
    /// and may have stopped halfway.
    ///
    /// At every moment one inlet has all wanted bindings, so the buffer misses nothing. It gets no duplicates either,
    /// because a broker routes a message to a queue once, however many paths lead there.
    async fn rebuild(
        &mut self,
        tap: Option<TapKind>,
        inlets: &[Inlet],
        wanted: &Subscription,
    ) -> Result<(), ClientError> {
        // Two nodes that did this concurrently, as when a link has just moved, would delete each other's inlets. The exclusive
        // queue is a lock, which is released with its connection.
        let lock = ShortStr::truncated(&format!("{} lock", self.from.queue.name));
        self.send(&queue::Declare { queue: lock.clone(), exclusive: true, ..Default::default() }).await?;
        self.await_answers().await?;
        self.bind(Inlet { tap, slot: Slot::Temporary }, wanted.bindings.iter()).await?;
        self.delete(inlets).await?;
        for inlet in inlets {
            self.bind(*inlet, wanted.bindings.iter()).await?;
        }
        let mut others = Inlet::all();
        others.retain(|other| !inlets.contains(other));
        self.delete(&others).await?;
        self.send(&queue::Delete { queue: lock, ..Default::default() }).await?;
        self.await_answers().await
    }

    async fn update(&mut self, inlet: Inlet, known: &Subscription, wanted: &Subscription) -> Result<(), ClientError> {
        self.bind(inlet, wanted.bindings.iter().filter(|(key, _)| !known.bindings.contains_key(key))).await?;
        let removed = known.bindings.iter().filter(|(key, _)| !wanted.bindings.contains_key(key));
        let name = inlet.name(self.from);
        let (source, buffer) = self.ends();
        for ((key, _), arguments) in removed {
            let routing_key = ShortStr::truncated(key);
            let arguments = arguments.clone();
            match inlet.tap {
                Some(TapKind::Fanout) => {}
                Some(_) => {
                    let queue = buffer.clone();
                    let exchange = name.clone();
                    self.send(&queue::Unbind { queue, exchange, routing_key, arguments, ..Default::default() }).await?;
                }
                None => {
                    let destination = name.clone();
                    let source = source.clone();
                    self.send(&exchange::Unbind { destination, source, routing_key, arguments, ..Default::default() })
                        .await?;
                }
            }
        }
        self.await_answers().await
    }

    /// Declares an inlet and adds these bindings. Repeating it changes nothing.
    async fn bind(&mut self, inlet: Inlet, bindings: impl Iterator<Item = Bound<'_>>) -> Result<(), ClientError> {
        let name = inlet.name(self.from);
        let (source, buffer) = self.ends();
        let declare = inlet.filtering_declaration(self.from).filter(|_| self.filters);
        let declare = declare.unwrap_or_else(|| inlet.declaration(self.from));
        self.send(&declare).await?;
        let to_buffer = queue::Bind { queue: buffer, exchange: name.clone(), ..Default::default() };
        if matches!(inlet.tap, None | Some(TapKind::Fanout)) {
            self.send(&to_buffer).await?;
        }
        // Collected, because the iterator would be held across the waits.
        let bindings: Vec<_> =
            bindings.map(|((key, _), arguments)| (ShortStr::truncated(key), arguments.clone())).collect();
        for (routing_key, arguments) in bindings {
            match inlet.tap {
                Some(TapKind::Fanout) => {}
                Some(_) => self.send(&queue::Bind { routing_key, arguments, ..to_buffer.clone() }).await?,
                None => {
                    let destination = name.clone();
                    let source = source.clone();
                    self.send(&exchange::Bind { destination, source, routing_key, arguments, ..Default::default() })
                        .await?;
                }
            }
        }
        Ok(())
    }

    async fn delete(&mut self, inlets: &[Inlet]) -> Result<(), ClientError> {
        for inlet in inlets {
            self.send(&exchange::Delete { exchange: inlet.name(self.from), ..Default::default() }).await?;
        }
        Ok(())
    }

    /// The names of the upstream's exchange and of the buffer.
    fn ends(&self) -> (ShortStr, ShortStr) {
        (ShortStr::truncated(&self.from.exchange), ShortStr::truncated(&self.from.queue.name))
    }
}
