//! Publishes a node's events as messages in their virtual host. The exchange `amq.rabbitmq.event` receives events
//! such as `queue.created`, with RabbitMQ's keys and headers, and `amq.rabbitmq.log` receives log lines.
//!
//! Each node reports the actions of its own clients. Events are built only while a queue is bound or an operator
//! watches them. The buffer of unpublished messages is bounded; when it is full, further messages are dropped and their
//! number is logged.
//!
//! - `catalog.rs`: events from catalog commands
//! - `terms.rs`: tables in the format of RabbitMQ's events
//! - `watchers.rs`: copies of the events for `rabbitmq-diagnostics consume_event_stream`

mod catalog;
mod terms;
mod watchers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::warn;
use warren_catalog::State;
use warren_catalog::topology::{DEFAULT_VHOST, EVENT_EXCHANGE, LOG_EXCHANGE};
use warren_convert::view::Generated;
use warren_fields::{FieldTable, ShortStr, Value};
use warren_message::Message;

use crate::delivery::mqtt::Outbox;
use crate::ports::{Addressed, Broker};
use crate::transfer::local_channel::LocalChannel;

pub use catalog::Changing;
pub use terms::terms;
use watchers::Watchers;
pub use watchers::{MAX_WATCHERS, Watcher};

/// The user to which events attribute the broker's own actions.
pub const BROKER: &str = "rmq-internal";

/// The maximum number of messages that may wait to be published.
const CAPACITY: usize = 16_384;
/// The maximum number of messages to publish together.
const MAX_BATCH: usize = 512;
/// How long the bound queues may take to confirm messages. Later messages wait for them.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies a connection or channel where RabbitMQ gives the id of an Erlang process.
#[must_use]
pub fn pid(node: &str, connection: u64, channel: Option<u16>) -> String {
    channel.map_or_else(|| format!("<{node}.{connection}>"), |channel| format!("<{node}.{connection}.{channel}>"))
}

/// An event for `amq.rabbitmq.event`.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The kind of event and its routing key, such as `queue.created`.
    pub key: &'static str,
    /// The details, which become headers.
    pub fields: Vec<(&'static str, Value)>,
}

impl Event {
    /// Creates an event with these fields.
    #[must_use]
    pub fn new(key: &'static str, fields: impl Into<Vec<(&'static str, Value)>>) -> Self {
        Self { key, fields: fields.into() }
    }

    /// Adds the user who caused the event.
    #[must_use]
    pub fn by(mut self, user: &str) -> Self {
        let user = if user.is_empty() { "none" } else { user };
        self.fields.push(("user_who_performed_action", Value::text(user)));
        self
    }
}

/// Collects the events and log lines of a node.
#[derive(Debug)]
pub struct Events {
    to: mpsc::Sender<Message>,
    has_subscribers: AtomicBool,
    watchers: Watchers,
    has_log_subscribers: AtomicBool,
    lost: Arc<AtomicU64>,
}

/// The messages that wait for [`publish`].
#[derive(Debug)]
pub struct EventQueue {
    waiting: mpsc::Receiver<Message>,
    lost: Arc<AtomicU64>,
}

impl Events {
    /// Creates both ends. Events are ignored until [`Events::update_subscriptions`] finds a bound queue.
    #[must_use]
    pub fn new() -> (Self, EventQueue) {
        let (to, waiting) = mpsc::channel(CAPACITY);
        let lost = Arc::<AtomicU64>::default();
        let (has_subscribers, has_log_subscribers, watchers) = Default::default();
        (
            Self { to, has_subscribers, watchers, has_log_subscribers, lost: Arc::clone(&lost) },
            EventQueue { waiting, lost },
        )
    }

    /// Checks whether queues are bound. Call it whenever the applied catalog has changed.
    pub fn update_subscriptions(&self, state: &State) {
        let is_bound =
            |vhost: &str, name| state.exchange(vhost, name).is_ok_and(|exchange| !exchange.bindings.is_empty());
        self.has_subscribers.store(is_bound(&state.event_vhost(), EVENT_EXCHANGE), Relaxed);
        self.has_log_subscribers.store(is_bound(DEFAULT_VHOST, LOG_EXCHANGE), Relaxed);
    }

    /// Whether a queue is bound to `amq.rabbitmq.event`, or a [`Watcher`] exists.
    #[must_use]
    pub fn has_subscribers(&self) -> bool {
        self.has_subscribers.load(Relaxed) || self.watchers.exist()
    }

    /// Receives the events from now on. Returns `None` if there are [`MAX_WATCHERS`] already.
    #[must_use]
    pub fn watch(&self) -> Option<Watcher> {
        self.watchers.add()
    }

    /// Whether a queue is bound to `amq.rabbitmq.log`.
    #[must_use]
    pub fn has_log_subscribers(&self) -> bool {
        self.has_log_subscribers.load(Relaxed)
    }

    /// Publishes an event if it has subscribers, and builds it only then.
    pub fn emit(&self, event: impl FnOnce() -> Event) {
        if !self.has_subscribers() {
            return;
        }
        let mut event = event();
        let now = since_1970();
        let millis = Value::I64(i64::try_from(now.as_millis()).unwrap_or(i64::MAX));
        event.fields.push(("timestamp_in_ms", millis));
        self.watchers.send(&event);
        if !self.has_subscribers.load(Relaxed) {
            return;
        }
        let Event { key, fields } = event;
        let headers: FieldTable =
            fields.into_iter().map(|(name, value)| (ShortStr::from_static(name), value)).collect();
        let properties =
            Generated { headers, is_persistent: true, timestamp: Some(now.as_secs()), ..Generated::default() };
        self.publish(EVENT_EXCHANGE, key, properties, Bytes::new());
    }

    /// Publishes a line of the log. `level` is `info`, `warning` or `error`.
    pub fn log(&self, node: &str, level: &'static str, line: String) {
        let properties = Generated {
            content_type: Some("text/plain".into()),
            headers: [("node", Value::text(node))].into(),
            timestamp: Some(since_1970().as_secs()),
            ..Generated::default()
        };
        self.publish(LOG_EXCHANGE, level, properties, line.into());
    }

    fn publish(&self, exchange: &'static str, key: &'static str, properties: Generated, body: Bytes) {
        let exchange = exchange.into();
        let routing_key = key.into();
        if self.to.try_send(Message::bare(exchange, routing_key, properties.encode(), body)).is_err() {
            self.lost.fetch_add(1, Relaxed);
        }
    }
}

/// Publishes the buffered messages until the node stops.
pub async fn publish(mut queue: EventQueue, broker: Arc<dyn Broker>) {
    let routing = broker.routing();
    let mut channel = LocalChannel::open(Arc::clone(&broker));
    let mut messages = Vec::new();
    while queue.waiting.recv_many(&mut messages, MAX_BATCH).await > 0 {
        let mut outbox = Outbox::default();
        let event_vhost = broker.catalog().event_vhost();
        let routed = messages.drain(..).filter_map(|message: Message| {
            let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
            let exchange = text(&message.exchange);
            let key = text(&message.routing_key);
            let vhost = if exchange == EVENT_EXCHANGE { event_vhost.as_str() } else { DEFAULT_VHOST };
            let route = routing.route_message(vhost, &exchange, Addressed { keys: &[&key], ..Addressed::default() })?;
            outbox.push(route.audience, &message);
            Some((route.queues, message))
        });
        let routed = routed.collect();
        routing.subscribers().publish_now(outbox);
        if timeout(CONFIRM_TIMEOUT, channel.publish_each(routed)).await.is_err() {
            warn!("a queue bound to {EVENT_EXCHANGE} or {LOG_EXCHANGE} is not responding: it may miss recent events");
            channel = LocalChannel::open(Arc::clone(&broker));
        }
        let lost = queue.lost.swap(0, Relaxed);
        if lost > 0 {
            warn!(lost, "dropped events: the queues bound to {EVENT_EXCHANGE} and {LOG_EXCHANGE} cannot keep up");
        }
    }
}

fn since_1970() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_need_a_subscriber_and_overflow_is_counted() {
        let (events, queue) = Events::new();
        events.emit(|| unreachable!("there is no subscriber"));
        events.has_subscribers.store(true, Relaxed);
        for _ in 0..CAPACITY + 3 {
            events.emit(|| Event::new("queue.created", [("name", "q".into())]).by("me"));
        }
        assert_eq!((queue.waiting.len(), queue.lost.load(Relaxed)), (CAPACITY, 3));
    }
}
