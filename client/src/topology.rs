//! Exchanges, queues and bindings that an application needs.

use std::time::Duration;

use serde_json::Value as Json;
use warren_amqp::{FieldTable, Method, exchange, queue};
use warren_amqp_client::{CHANNEL, Client};

use crate::message::{header, millis, short};
use crate::{ConnectError, MessageError};

/// Descriptions of names, for error messages.
pub(crate) const QUEUE: &str = "the queue's name";
const EXCHANGE: &str = "the exchange's name";

/// A list of exchanges, queues and bindings for [`Broker::declare`](crate::Broker::declare). Declaring a resource that
/// already exists has no effect.
///
/// ```
/// use warren_client::Topology;
///
/// let topology = Topology::new()
///     .exchange("orders", "topic")
///     .queue("invoices")
///     .argument("x-dead-letter-exchange", "failed")
///     .bind("invoices", "orders", "order.#");
/// # let _ = topology;
/// ```
#[derive(Clone, Debug, Default)]
pub struct Topology {
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
enum Step {
    Exchange { name: String, kind: String, arguments: Vec<(String, Json)> },
    Queue { name: String, arguments: Vec<(String, Json)> },
    Bind { queue: String, exchange: String, key: String },
}

impl Topology {
    /// Creates an empty topology.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a durable exchange of a type such as `direct`, `fanout`, `topic` or `headers`.
    #[must_use]
    pub fn exchange(mut self, name: impl Into<String>, kind: impl Into<String>) -> Self {
        self.steps.push(Step::Exchange { name: name.into(), kind: kind.into(), arguments: Vec::new() });
        self
    }

    /// Adds a durable queue.
    #[must_use]
    pub fn queue(mut self, name: impl Into<String>) -> Self {
        self.steps.push(Step::Queue { name: name.into(), arguments: Vec::new() });
        self
    }

    /// Adds an argument, such as `x-max-length`, to the most recently added exchange or queue.
    #[must_use]
    pub fn argument(mut self, name: impl Into<String>, value: impl Into<Json>) -> Self {
        let named = self.steps.iter_mut().rev().find_map(|step| match step {
            Step::Exchange { arguments, .. } | Step::Queue { arguments, .. } => Some(arguments),
            Step::Bind { .. } => None,
        });
        if let Some(arguments) = named {
            arguments.push((name.into(), value.into()));
        }
        self
    }

    /// Enables deduplication for the most recently added queue. Within the window `within`, the queue stores each
    /// message only once, whether this library resends it after a lost connection, or the application resends it with
    /// the same [id](crate::Message::id) or [key](crate::Message::idempotency_key). The keys are replicated together
    /// with the messages, so they survive a failover. This requires Warren; RabbitMQ's plugin forgets a key when its
    /// message leaves the queue.
    ///
    /// Unlike an [`inbox`](crate::inbox), deduplication costs consumers nothing, but it removes only duplicate
    /// publishes. A message is still redelivered if its consumer dies before acknowledging it. Do not enable it on a
    /// queue to which dead-lettered messages return, because they would be dropped as duplicates within the window.
    #[must_use]
    pub fn takes_once(self, within: Duration) -> Self {
        self.argument("x-message-deduplication", true).argument("x-cache-ttl", millis(within))
    }

    /// Enables message groups for the most recently added queue. The messages of a [group](crate::Message::group) are
    /// then handled one at a time and in order, with any number of consumers and any
    /// [concurrency](crate::Consumer::concurrency). This requires Warren.
    #[must_use]
    pub fn message_groups(self) -> Self {
        self.argument("x-message-groups", true)
    }

    /// Binds a queue to an exchange.
    #[must_use]
    pub fn bind(mut self, queue: impl Into<String>, exchange: impl Into<String>, key: impl Into<String>) -> Self {
        self.steps.push(Step::Bind { queue: queue.into(), exchange: exchange.into(), key: key.into() });
        self
    }

    pub(crate) async fn declare(&self, client: &mut Client) -> Result<(), ConnectError> {
        for step in &self.steps {
            let answer = match step {
                Step::Exchange { name, kind, arguments } => {
                    let exchange = short(EXCHANGE, name)?;
                    let kind = short("the exchange's type", kind)?;
                    let arguments = table(arguments)?;
                    let declare = exchange::Declare { exchange, kind, durable: true, arguments, ..Default::default() };
                    client.call(CHANNEL, &declare).await?
                }
                Step::Queue { name, arguments } => {
                    let queue = short(QUEUE, name)?;
                    let arguments = table(arguments)?;
                    let declare = queue::Declare { queue, durable: true, arguments, ..Default::default() };
                    client.call(CHANNEL, &declare).await?
                }
                Step::Bind { queue, exchange, key } => {
                    let queue = short(QUEUE, queue)?;
                    let exchange = short(EXCHANGE, exchange)?;
                    let routing_key = short("the binding's key", key)?;
                    client.call(CHANNEL, &queue::Bind { queue, exchange, routing_key, ..Default::default() }).await?
                }
            };
            if !matches!(answer, Method::ExchangeDeclareOk(_) | Method::QueueDeclareOk(_) | Method::QueueBindOk(_)) {
                return Err(client.unexpected("reply to a declaration").into());
            }
        }
        Ok(())
    }
}

fn table(arguments: &[(String, Json)]) -> Result<FieldTable, MessageError> {
    arguments.iter().map(|(name, value)| header(name, value)).collect()
}
