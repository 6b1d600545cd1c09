//! Moves dead letters from a parking queue back to the queues in which they died, or to another queue. A message leaves
//! the parking queue only after its new queue has stored it. So it is briefly in both, and stays in both if the node
//! crashes at that time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use warren_catalog::{Capability, State, Verb};
use warren_convert::CODEC;
use warren_convert::view::{self, Editor};
use warren_fields::FieldTable;
use warren_message::{Message, Sender};
use warren_replication::message::SettleReason;
use warren_replication::types::QueueId;

use crate::operations::alarm::{self, Blocked};
use crate::operations::{Access, OperationError, Published};
use crate::ports::Broker;
use crate::transfer;
use crate::transfer::first_death::{self, FirstDeath};
use crate::transfer::local_channel::{Gone, LocalChannel};

/// The maximum number of messages in flight, and their approximate maximum size in bytes.
const MAX_MESSAGES: usize = 256;
const MAX_BYTES: usize = 8 << 20;

/// The maximum number of unmovable messages that are held. They are requeued only at the end, because they would
/// otherwise be fetched again.
const MAX_UNMOVABLE: usize = 100_000;

/// A redrive request.
#[derive(Clone, Debug)]
pub struct Redrive {
    /// The requesting user, and the virtual host of all queues.
    pub access: Access,
    /// The parking queue.
    pub from: QueueId,
    /// The target queue of all messages. With `None`, each returns to the queue in which it first died.
    pub to: Option<String>,
    /// The maximum number of messages to process.
    pub max_messages: u64,
    /// No further batch starts after this time.
    pub timeout: Duration,
}

/// The result of a redrive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Redriven {
    /// Messages that were moved.
    pub moved: u64,
    /// Messages that remain in the parking queue, by reason.
    pub left: BTreeMap<String, u64>,
    /// Requested messages that were in the queue at the start, but were not processed.
    pub more: u64,
}

/// Why a redrive cannot start or continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RedriveError {
    /// The user lacks a permission.
    #[error(transparent)]
    Refused(#[from] OperationError),
    /// A resource alarm is in effect.
    #[error(transparent)]
    Blocked(#[from] Blocked),
}

impl Redrive {
    /// Checks that the user may move the messages and that no alarm blocks publishers. A redrive
    /// repeats the check before each batch.
    ///
    /// # Errors
    /// See [`RedriveError`].
    pub fn check(&self, broker: &dyn Broker) -> Result<(), RedriveError> {
        let catalog = broker.catalog();
        if let Some(from) = catalog.queue(self.from) {
            self.access.check(&catalog, Verb::Read, &self.access.queue(&from.name))?;
        }
        self.access.check_any_queue(&catalog)?;
        Ok(alarm::check(broker)?)
    }
}

/// Whether a header records deaths or deliveries, which must not count in the new queue.
fn is_history_header(header: &[u8]) -> bool {
    first_death::is_claimed_by(header)
        || header == b"x-delivery-count"
        || header == view::counts::HEADER.as_bytes()
        || header.starts_with(b"x-first-death-")
        || header.starts_with(b"x-last-death-")
}

/// The message as it was before its first death, as far as its headers show. Its expiration is not restored, so that
/// the redriven message does not expire again.
fn restored(message: &Message, origin: Option<FirstDeath>) -> Message {
    let properties = Editor::parse(&message.properties).and_then(|mut editor| {
        let headers: FieldTable = editor.take_headers()?.iter().filter(|(name, _)| !is_history_header(name)).collect();
        Some(editor.encode((!headers.is_empty()).then_some(headers)))
    });
    let FirstDeath { exchange, routing_key, .. } = origin.unwrap_or_default();
    Message::bare(
        exchange.unwrap_or_else(|| message.exchange.clone()),
        routing_key.unwrap_or_else(|| message.routing_key.clone()),
        properties.unwrap_or_else(|| message.properties.clone()),
        message.body.clone(),
    )
}

/// Why a message stays in its queue.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("the queue in which it died is not known")]
    UnknownOrigin,
    #[error("queue '{0}' does not exist")]
    NoQueue(String),
    #[error("it is already in queue '{0}'")]
    AlreadyThere(String),
    #[error("queue '{0}' could drop it as a duplicate until all nodes are upgraded")]
    NotUpgraded(String),
}

/// Finds the queue for a message, and the message to publish there.
fn plan(catalog: &State, redrive: &Redrive, message: &Message) -> Result<(QueueId, Message), Obstacle> {
    let origin = view::headers(&message.properties).as_ref().and_then(first_death::read);
    let name = match (&redrive.to, &origin) {
        (Some(to), _) => to,
        (None, Some(origin)) => &origin.queue,
        (None, None) => return Err(Obstacle::UnknownOrigin),
    };
    let Ok((queue, _)) = catalog.queue_named(&redrive.access.vhost, name) else {
        return Err(Obstacle::NoQueue(name.to_string()));
    };
    if queue == redrive.from {
        return Err(Obstacle::AlreadyThere(name.to_string()));
    }
    let mut message = restored(message, origin.clone());
    let mut envelope = CODEC.bare_envelope(&message.properties);
    if catalog.supports(Capability::MessageHistory) {
        // Neither a deduplication key nor a selector may keep the queue from storing it.
        envelope.annotations.sender.history = Some(transfer::moved_now());
        message.envelope = envelope.encode();
    } else if envelope.annotations.deduplication_value.is_some() {
        return Err(Obstacle::NotUpgraded(name.to_string()));
    }
    Ok((queue, message))
}

/// Publishes stored messages of one queue to another, unchanged. Returns for each whether the target has stored it. All
/// nodes must read storage format 4.
pub async fn copy(broker: Arc<dyn Broker>, messages: Vec<Message>, to: QueueId) -> Vec<bool> {
    let publishes = messages.into_iter().map(|mut message| {
        let mut envelope = CODEC.envelope_of(&message);
        // Neither its publisher's identity, a deduplication key nor a selector may keep the queue from storing it.
        envelope.annotations.sender = Sender { history: Some(transfer::moved_now()), ..Sender::default() };
        message.envelope = envelope.encode();
        (vec![to], message)
    });
    let outcomes = LocalChannel::open(broker).publish_each(publishes.collect()).await;
    outcomes.into_iter().map(|outcome| outcome == Published::Confirmed).collect()
}

/// The number of ready messages in a queue.
///
/// # Errors
/// The queue is gone.
pub async fn ready(broker: Arc<dyn Broker>, queue: QueueId) -> Result<u64, Gone> {
    LocalChannel::open(broker).count(queue).await
}

/// Runs a redrive. It processes at most as many messages as the queue held at the start.
///
/// # Errors
/// The parking queue is gone.
pub async fn run(broker: Arc<dyn Broker>, redrive: &Redrive) -> Result<Redriven, Gone> {
    let mut channel = LocalChannel::open(broker.clone());
    let mut done = Redriven::default();
    let began = Instant::now();
    done.more = channel.count(redrive.from).await?.min(redrive.max_messages);
    let mut unmovable = Vec::new();
    // Start with one message, whose size determines the next batch.
    let mut next = 1;
    while done.more > 0 && unmovable.len() < MAX_UNMOVABLE && began.elapsed() < redrive.timeout {
        if let Err(error) = redrive.check(&*broker) {
            done.left.insert(error.to_string(), std::mem::take(&mut done.more));
            break;
        }
        let wanted = next.min(usize::try_from(done.more).unwrap_or(usize::MAX));
        let got = channel.get_some(redrive.from, wanted).await?;
        if got.is_empty() {
            // Other consumers have taken the rest.
            done.more = 0;
            break;
        }
        done.more -= got.len() as u64;
        let bytes: usize = got.iter().map(|got| got.message.weight()).sum();
        next = (MAX_BYTES / (bytes / got.len()).max(1)).clamp(1, MAX_MESSAGES);
        let (mut places, mut publishes) = (Vec::new(), Vec::new());
        {
            let catalog = broker.catalog();
            for got in &got {
                match plan(&catalog, redrive, &got.message).map_err(|obstacle| obstacle.to_string()) {
                    Ok((queue, message)) => {
                        places.push((got.place, queue));
                        publishes.push((vec![queue], got.original.restore(message)));
                    }
                    Err(why) => {
                        *done.left.entry(why).or_default() += 1;
                        unmovable.push(got.place);
                    }
                }
            }
        }
        let outcomes = channel.publish_each(publishes).await;
        let mut arrived = Vec::with_capacity(places.len());
        for ((place, queue), outcome) in places.into_iter().zip(outcomes) {
            if outcome == Published::Confirmed {
                arrived.push(place);
            } else {
                let catalog = broker.catalog();
                let name = catalog.queue(queue).map_or("", |queue| queue.name.as_str());
                let why = format!(
                    "queue '{name}' rejected it or has not confirmed it in time; an unconfirmed copy may still arrive"
                );
                *done.left.entry(why).or_default() += 1;
                unmovable.push(place);
            }
        }
        done.moved += arrived.len() as u64;
        if !arrived.is_empty() {
            channel.settle(redrive.from, arrived, SettleReason::Acked).await?;
        }
    }
    if !unmovable.is_empty() {
        channel.give_back(redrive.from, unmovable).await?;
    }
    Ok(done)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;
    use warren_amqp::{Properties, PropertiesBuilder, Value};

    use super::*;

    fn table(fields: &[(&'static str, Value)]) -> FieldTable {
        fields.iter().map(|(name, value)| (Bytes::from_static(name.as_bytes()), value.clone())).collect()
    }

    fn death(queue: &'static str, exchange: &'static str, key: &'static str) -> Value {
        let keys = Value::Array([Value::from(key)].into_iter().collect());
        Value::Table(table(&[("queue", queue.into()), ("exchange", exchange.into()), ("routing-keys", keys)]))
    }

    fn message(headers: FieldTable) -> Message {
        let properties = PropertiesBuilder { headers: Some(headers), priority: Some(3), ..Default::default() };
        Message::bare("dlx".into(), "dead".into(), properties.encode(), "b".into())
    }

    #[test]
    fn a_dead_letter_is_restored_for_its_first_queue() {
        let deaths = [death("retry", "x", "second"), death("orders", "shop", "paid")];
        let headers = table(&[
            ("mine", 1.into()),
            ("x-death", Value::Array(deaths.into_iter().collect())),
            ("x-first-death-queue", "orders".into()),
            ("x-first-death-reason", "rejected".into()),
            ("x-last-death-queue", "retry".into()),
            ("x-delivery-count", 5.into()),
        ]);
        let found = first_death::read(&headers);
        assert_eq!(found.as_ref().unwrap().queue, "orders");
        let back = restored(&message(headers), found);
        assert_eq!(
            (&back.exchange[..], &back.routing_key[..], &back.body[..]),
            (&b"shop"[..], &b"paid"[..], &b"b"[..])
        );
        let properties = Properties::parse(&back.properties).unwrap();
        assert_eq!((properties.headers(), properties.priority()), (Some(table(&[("mine", 1.into())])), Some(3)));
    }

    #[test]
    fn a_message_that_never_died_has_no_origin_and_is_unchanged() {
        let headers = table(&[("mine", 1.into())]);
        assert_eq!(first_death::read(&headers), None);
        let message = message(headers);
        assert_eq!(restored(&message, None), message);
    }

    #[test]
    fn the_oldest_death_is_used_without_first_death_headers() {
        let deaths = [death("retry", "x", "second"), death("orders", "", "orders")];
        let headers = table(&[("x-death", Value::Array(deaths.into_iter().collect()))]);
        let expected =
            FirstDeath { queue: "orders".into(), exchange: Some(Bytes::new()), routing_key: Some("orders".into()) };
        assert_eq!(first_death::read(&headers), Some(expected));
    }
}
