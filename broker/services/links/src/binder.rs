//! Keeps a link's buffer at the upstream bound as its [`Subscription`] says. It has a connection of its own, so messages
//! keep moving while it works.
//!
//! An internal exchange, the *inlet*, has all of the link's bindings, so that deleting it removes them. It is a tap
//! (`warren_catalog::links`) if the upstream supports taps, and otherwise a fanout exchange that is bound to the upstream's.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;
use warren_amqp::{Arguments, FieldTable, ShortStr, Value, exchange, queue};
use warren_amqp_client::{CHANNEL, Client, ClientError, Uri};
use warren_broker::sites::supports_links;
use warren_catalog::links::TAP_OF;

use super::connector::Connector;
use super::endpoints;
use super::plan::Federated;
use super::state::{Binding, LinkState};
use super::subscription::{Subscription, TapKind};

/// How often the upstream's objects are asserted again, because someone may have deleted them.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The most requests that are sent before an answer is awaited, and the most bindings that one check asserts.
const BATCH: usize = 256;
/// The delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often the connection is given the chance to send a heartbeat.
const TICK: Duration = Duration::from_millis(250);

const COMPETES: &str = "the upstream gives each message of this exchange type to its own queues or to the link, \
     never to both; upgrade it to this version of Warren";

/// One of the exchanges between an upstream's exchange and a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Inlet {
    tap: Option<TapKind>,
    /// Whether it only replaces the permanent one while that is rebuilt.
    is_temporary: bool,
}

impl Inlet {
    fn all() -> impl Iterator<Item = Self> {
        let taps = [None].into_iter().chain(TapKind::ALL.map(Some));
        taps.flat_map(|tap| [false, true].map(|is_temporary| Self { tap, is_temporary }))
    }

    /// An exchange cannot change its type, so each type has its own name.
    fn name(self, buffer: &str) -> ShortStr {
        let kind = self.tap.map_or("", |tap| &tap.name()[..1]);
        ShortStr::truncated(&format!("{buffer} {}{kind}", if self.is_temporary { 'B' } else { 'A' }))
    }
}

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
        // Only the first attempt declares the upstream's exchange, so that a deletion there is not undone.
        let (mut may_declare, mut last_error) = (true, None);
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
            *may_declare = false;
        }
        let client = self.connector.connect(self.uri, &self.name).await?;
        let has_taps = supports_links(client.server_properties());
        let mut session = Session { client, from: self.from, unanswered: 0 };
        let (mut bound, mut checked, mut next) = (None::<(Inlet, Arc<Subscription>)>, Instant::now(), 0);
        loop {
            let wanted = Arc::clone(&self.wanted.borrow_and_update());
            let inlet = Inlet { tap: wanted.tap.filter(|_| has_taps), is_temporary: false };
            match bound.replace((inlet, Arc::clone(&wanted))).filter(|(known, _)| *known == inlet) {
                None => session.rebuild(inlet, &wanted).await?,
                Some((_, known)) if !Arc::ptr_eq(&known, &wanted) => session.update(inlet, &known, &wanted).await?,
                Some(_) => {}
            }
            if checked.elapsed() >= CHECK_INTERVAL {
                session.bind(inlet, wanted.bindings.iter().skip(next).take(BATCH)).await?;
                session.await_answers().await?;
                (checked, next) =
                    (Instant::now(), Some(next + BATCH).filter(|at| *at < wanted.bindings.len()).unwrap_or(0));
            }
            let competes = wanted.picks_one_binding && inlet.tap.is_none();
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
}

/// Removes all bindings of a buffer.
pub(super) async fn unbind_all(client: Client, from: &Federated) -> Result<(), ClientError> {
    let mut session = Session { client, from, unanswered: 0 };
    session.delete(Inlet::all()).await?;
    session.await_answers().await?;
    session.client.close().await
}

type Bound<'a> = (&'a (String, Vec<u8>), &'a FieldTable);

/// A connection that pipelines its requests. The broker handles them in order, and closes the channel at the first failure.
struct Session<'a> {
    client: Client,
    from: &'a Federated,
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

    /// Replaces the bindings without knowing them: another node may have made them, and may have stopped halfway.
    ///
    /// At every moment one inlet has all wanted bindings, so the buffer misses nothing. It gets no duplicates either,
    /// because a broker routes a message to a queue once, however many paths lead there.
    async fn rebuild(&mut self, inlet: Inlet, wanted: &Subscription) -> Result<(), ClientError> {
        // Two nodes that did this concurrently, as when a link has just moved, would delete each other's inlets. The exclusive
        // queue is a lock, which is released with its connection.
        let lock = ShortStr::truncated(&format!("{} lock", self.from.queue.name));
        self.send(&queue::Declare { queue: lock.clone(), exclusive: true, ..Default::default() }).await?;
        self.await_answers().await?;
        self.bind(Inlet { is_temporary: true, ..inlet }, wanted.bindings.iter()).await?;
        self.delete([inlet]).await?;
        self.bind(inlet, wanted.bindings.iter()).await?;
        self.delete(Inlet::all().filter(|other| *other != inlet)).await?;
        self.send(&queue::Delete { queue: lock, ..Default::default() }).await?;
        self.await_answers().await
    }

    async fn update(&mut self, inlet: Inlet, known: &Subscription, wanted: &Subscription) -> Result<(), ClientError> {
        self.bind(inlet, wanted.bindings.iter().filter(|(key, _)| !known.bindings.contains_key(key))).await?;
        let removed = known.bindings.iter().filter(|(key, _)| !wanted.bindings.contains_key(key));
        let (name, (source, buffer)) = (inlet.name(&self.from.queue.name), self.ends());
        for ((key, _), arguments) in removed {
            let (routing_key, arguments) = (ShortStr::truncated(key), arguments.clone());
            match inlet.tap {
                Some(TapKind::Fanout) => {}
                Some(_) => {
                    let (queue, exchange) = (buffer.clone(), name.clone());
                    self.send(&queue::Unbind { queue, exchange, routing_key, arguments, ..Default::default() }).await?;
                }
                None => {
                    let (destination, source) = (name.clone(), source.clone());
                    self.send(&exchange::Unbind { destination, source, routing_key, arguments, ..Default::default() })
                        .await?;
                }
            }
        }
        self.await_answers().await
    }

    /// Declares an inlet and adds these bindings. Repeating it changes nothing.
    async fn bind(&mut self, inlet: Inlet, bindings: impl Iterator<Item = Bound<'_>>) -> Result<(), ClientError> {
        let (name, (source, buffer)) = (inlet.name(&self.from.queue.name), self.ends());
        let tap_of = inlet.tap.map(|_| FieldTable::from([(TAP_OF, Value::text(self.from.exchange.clone()))]));
        let declare = exchange::Declare {
            exchange: name.clone(),
            kind: ShortStr::truncated(inlet.tap.unwrap_or(TapKind::Fanout).name()),
            durable: true,
            internal: true,
            arguments: tap_of.unwrap_or_default(),
            ..Default::default()
        };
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
                    let (destination, source) = (name.clone(), source.clone());
                    self.send(&exchange::Bind { destination, source, routing_key, arguments, ..Default::default() })
                        .await?;
                }
            }
        }
        Ok(())
    }

    async fn delete(&mut self, inlets: impl IntoIterator<Item = Inlet>) -> Result<(), ClientError> {
        let names: Vec<ShortStr> = inlets.into_iter().map(|inlet| inlet.name(&self.from.queue.name)).collect();
        for exchange in names {
            self.send(&exchange::Delete { exchange, ..Default::default() }).await?;
        }
        Ok(())
    }

    /// The names of the upstream's exchange and of the buffer.
    fn ends(&self) -> (ShortStr, ShortStr) {
        (ShortStr::truncated(&self.from.exchange), ShortStr::truncated(&self.from.queue.name))
    }
}
