//! Publishes one message for a client that has no connection, such as an HTTP request. The message
//! meets the same permissions, limits and alarms as one that arrives over AMQP.

use std::sync::Arc;

use bytes::Bytes;
use warren_amqp::ShortStr;
use warren_replication::message::Message;

use crate::firehose::Traced;
use crate::local_channel::{LocalChannel, Outcome};
use crate::operations::{Access, Destinations, OperationError, Publisher, Publishing, Routes};
use crate::ports::Broker;
use crate::routing::copies;
use crate::tally::Tally;

/// The largest message that a node accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageLimits {
    /// Bytes of the body.
    pub body: u64,
    /// Bytes of the encoded properties, which AMQP delivers in a single frame.
    pub properties: usize,
}

/// A message to publish.
#[derive(Clone, Debug, Default)]
pub struct Publish {
    /// The exchange; empty for the default exchange.
    pub exchange: ShortStr,
    /// The routing key.
    pub routing_key: ShortStr,
    /// The properties as AMQP encodes them.
    pub properties: Bytes,
    /// The body.
    pub body: Bytes,
}

/// The result of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    /// Whether the message reached a queue or a requester.
    pub routed: bool,
    /// The worst answer of its queues.
    pub outcome: Outcome,
}

/// Why a message was not published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The message or its publisher is refused.
    #[error(transparent)]
    Refused(#[from] OperationError),
    /// A resource alarm is in effect.
    #[error(transparent)]
    Blocked(#[from] Blocked),
}

/// A memory or disk alarm blocks all publishers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("publishing is blocked by a resource alarm: {0}")]
pub struct Blocked(Arc<str>);

/// Checks that no alarm blocks publishers.
///
/// # Errors
/// The alarm's reason.
pub fn check_alarms(broker: &dyn Broker) -> Result<(), Blocked> {
    let reason = broker.blocked().borrow().clone();
    reason.map_or(Ok(()), |reason| Err(Blocked(reason)))
}

/// Publishes a message and waits for the answers of its queues. `traced` describes the client to the
/// firehose, if the virtual host is traced.
///
/// # Errors
/// See [`PublishError`].
pub async fn publish(
    broker: Arc<dyn Broker>,
    access: &Access,
    limits: MessageLimits,
    traced: Option<Traced>,
    publish: Publish,
) -> Result<Published, PublishError> {
    let Publish { exchange, routing_key, properties, body } = publish;
    OperationError::check_size("message", body.len() as u64, limits.body)?;
    OperationError::check_size("properties", properties.len() as u64, limits.properties as u64)?;
    let mut routes = Routes::new(broker.routing(), broker.exchange_tallies());
    let publishing =
        Publishing { exchange: &exchange, routing_key: &routing_key, properties, reply_to: None, from_site: false };
    let Destinations { queues, replies, properties } =
        Publisher::default().route(&mut routes, &*broker, access, publishing)?;
    check_alarms(&*broker)?;
    routes.tell();
    let message = Message { exchange: exchange.into_bytes(), routing_key: routing_key.into_bytes(), properties, body };
    let routed = !queues.is_empty() || !replies.is_empty();
    let reply = || Message { properties: copies::shown_unqueued(&message.properties), ..message.clone() };
    broker.direct().send(replies.into_iter().map(|address| (address, reply())).collect());

    let copy = traced.and_then(|traced| {
        let catalog = broker.catalog();
        let names: Vec<String> = queues.iter().filter_map(|id| Some(catalog.queue(*id)?.name.clone())).collect();
        traced.published(1, &message, &names)
    });
    let mut channel = LocalChannel::open(Arc::clone(&broker));
    if let Some(copy) = copy {
        let targets = routes.of_copy(&access.vhost, &copy);
        channel.publish(&targets, copy).await;
    }
    let outcome = channel.publish_each(vec![(queues.to_vec(), message)]).await.pop().unwrap_or(Outcome::Refused);
    broker.tallies().take(&mut Tally {
        published: 1,
        to_confirm: 1,
        routed: queues.len() as u64,
        confirmed: u64::from(outcome != Outcome::Refused),
        nacked: u64::from(outcome == Outcome::Refused),
        returned: u64::from(!routed),
        ..Tally::default()
    });
    Ok(Published { routed, outcome })
}
