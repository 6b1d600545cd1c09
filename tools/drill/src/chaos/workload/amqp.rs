//! Publishers and consumers over AMQP 0-9-1.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rand::Rng;
use warren_amqp::{FieldTable, Method, Properties, PropertiesBuilder, ShortStr, Value, basic, confirm, queue, tx};
use warren_amqp_client::{CHANNEL, Client as Connection, ClientError, Connection as _, Content, Event};
use warren_load::Stamp;

use super::flow::{Client, OPTIONS};
use crate::chaos::ledger::{Delivery, Message};

/// The most unacknowledged deliveries of a consumer.
pub(in crate::chaos) const PREFETCH: u16 = 32;
const DIRECT: ShortStr = ShortStr::from_static("amq.direct");
/// The limit for the header `x-delay` of a scheduled message.
const MAX_DELAY_MS: u64 = 2000;
/// The time that a slow consumer takes for a message.
const SLOW_PROCESSING: Duration = Duration::from_millis(50);
/// The number of messages by which a lagging consumer stays behind. They exceed the local bytes of an offloaded queue.
const MIN_LAG: u64 = 100;
/// The mean number of messages between the disconnections of a slow consumer.
const MESSAGES_PER_CONNECTION: u32 = 20;

/// Where a publisher sends: to the queue or the exchange with the flow's name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Queue,
    Exchange,
}

/// A consumer's behaviour.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Acknowledge,
    /// Rejects every message, without recording it.
    Reject,
    /// Consumes the flow's dead letters.
    DeadLetters,
    /// Until the faults have ended, falls behind the publisher and often disconnects, which requeues its messages.
    Slow,
    /// The same, for the flow's dead letters.
    SlowDeadLetters,
    /// Until the faults have ended, falls behind the publisher, but stays connected.
    Lagging,
    /// Rejects a third of the messages, without recording them.
    Unreliable,
    /// Reads a stream from its start.
    Stream,
}

pub(super) fn dead_letter_queue(flow: &str) -> String {
    format!("{flow}.dead")
}

async fn open_publisher(client: &Client) -> Result<Connection, ClientError> {
    let mut connection = Connection::connect(&client.uri, &OPTIONS).await?;
    connection.call(CHANNEL, &confirm::Select::default()).await?;
    Ok(connection)
}

pub(super) async fn publish(mut client: Client, target: Target) -> Result<(), ClientError> {
    let mut connection = open_publisher(&client).await?;
    let mut tag = 0;
    loop {
        publish_batch(&mut client, &mut connection, &mut tag, target).await?;
    }
}

/// Publishes the next batch and waits for all answers. `tag` is the last delivery tag of the connection.
async fn publish_batch(
    client: &mut Client,
    connection: &mut Connection,
    tag: &mut u64,
    target: Target,
) -> Result<(), ClientError> {
    let routing_key = ShortStr::truncated(client.name());
    let exchange = if target == Target::Exchange { routing_key.clone() } else { ShortStr::default() };
    let messages = client.next_batch().await;
    send(client, connection, tag, &basic::Publish { exchange, routing_key, ..Default::default() }, messages).await
}

async fn send(
    client: &mut Client,
    connection: &mut Connection,
    tag: &mut u64,
    method: &basic::Publish,
    messages: Vec<Message>,
) -> Result<(), ClientError> {
    let mut unanswered = BTreeMap::new();
    for message in messages {
        // Every message has a priority, a group, a delay and a deduplication key. Each queue ignores those that it does not use.
        let delay = Value::from(i64::try_from(client.random.random_range(0..MAX_DELAY_MS)).unwrap_or_default());
        let group = Value::text(message.key.to_string());
        let key = Value::text(message.sequence.to_string());
        let headers = FieldTable::from([("x-group-id", group), ("x-delay", delay), ("x-deduplication-header", key)]);
        let priority = u8::try_from(message.key).ok();
        let properties =
            PropertiesBuilder { delivery_mode: Some(2), priority, headers: Some(headers), ..Default::default() };
        let frame_max = connection.frame_max();
        connection.out.publish(CHANNEL, method, &properties.encode(), &message.body, frame_max);
        *tag += 1;
        unanswered.insert(*tag, message.sequence);
    }
    while !unanswered.is_empty() {
        let (last, multiple, is_confirm) = match next_event(connection).await? {
            Event::Method(Method::BasicAck(ack)) => (ack.delivery_tag, ack.multiple, true),
            Event::Method(Method::BasicNack(nack)) => (nack.delivery_tag, nack.multiple, false),
            _ => continue,
        };
        unanswered.retain(|tag, sequence| {
            let is_answered = *tag == last || (multiple && *tag < last);
            if is_answered && is_confirm {
                client.ledger().confirm(*sequence);
            }
            !is_answered
        });
    }
    Ok(())
}

/// The next method or message. It skips the notices of alarms and quotas, which only delay the answer to a publish.
pub(in crate::chaos) async fn next_event(connection: &mut Connection) -> Result<Event, ClientError> {
    loop {
        match connection.next_event()? {
            Some(Event::Method(Method::ConnectionBlocked(_) | Method::ConnectionUnblocked(_))) => {}
            Some(event) => return Ok(event),
            None => connection.turn(std::future::pending()).await?,
        }
    }
}

/// Publishes to a queue, and now and then purges it, or deletes it and declares it again.
pub(super) async fn recycle(mut client: Client) -> Result<(), ClientError> {
    let mut connection = open_publisher(&client).await?;
    let mut tag = 0;
    let queue = ShortStr::truncated(client.name());
    let declare = queue::Declare { queue: queue.clone(), durable: true, ..Default::default() };
    loop {
        connection.call(CHANNEL, &declare).await?;
        for _ in 0..client.random.random_range(1..40) {
            publish_batch(&mut client, &mut connection, &mut tag, Target::Queue).await?;
        }
        if client.running.is_draining() {
            continue;
        }
        // A request without a reply may take effect at any later time.
        let earlier = client.ledger().allow_deletion(u64::MAX);
        if client.random.random() {
            connection.call(CHANNEL, &queue::Purge { queue: queue.clone(), ..Default::default() }).await?;
        } else {
            connection.call(CHANNEL, &queue::Delete { queue: queue.clone(), ..Default::default() }).await?;
        }
        let mut ledger = client.ledger();
        let published = ledger.published();
        ledger.allow_deletion(earlier.max(published));
        // Otherwise the consumer has started, and may have been faster.
        if !client.running.is_draining() {
            let confirmed: Vec<u64> = ledger.confirmed().collect();
            for sequence in confirmed {
                ledger.remove(sequence);
            }
        }
    }
}

/// Publishes each batch by a new binding, which another connection has just created through any node.
pub(super) async fn rebind(mut client: Client) -> Result<(), ClientError> {
    let mut publisher = open_publisher(&client).await?;
    let mut tag = 0;
    client.choose_node();
    let mut binder = Connection::connect(&client.uri, &OPTIONS).await?;
    loop {
        let messages = client.next_batch().await;
        let routing_key = ShortStr::truncated(&format!("{}.{}", client.name(), client.ledger().published()));
        let queue = ShortStr::truncated(client.name());
        let key = routing_key.clone();
        let bind = queue::Bind { queue: queue.clone(), exchange: DIRECT, routing_key: key, ..Default::default() };
        binder.call(CHANNEL, &bind).await?;
        let method = basic::Publish { exchange: DIRECT, routing_key: routing_key.clone(), ..Default::default() };
        send(&mut client, &mut publisher, &mut tag, &method, messages).await?;
        binder.call(CHANNEL, &queue::Unbind { queue, exchange: DIRECT, routing_key, ..Default::default() }).await?;
    }
}

/// Moves each message to the flow's second queue, in a transaction with its acknowledgement.
pub(super) async fn forward(client: Client) -> Result<(), ClientError> {
    let mut connection = Connection::connect(&client.uri, &OPTIONS).await?;
    let publish =
        basic::Publish { routing_key: ShortStr::truncated(&dead_letter_queue(client.name())), ..Default::default() };
    connection.call(CHANNEL, &tx::Select).await?;
    connection.call(CHANNEL, &basic::Qos { prefetch_count: 1, ..Default::default() }).await?;
    connection
        .call(CHANNEL, &basic::Consume { queue: ShortStr::truncated(client.name()), ..Default::default() })
        .await?;
    loop {
        let (deliver, content) = next_delivery(&mut connection).await?;
        let frame_max = connection.frame_max();
        connection.out.publish(CHANNEL, &publish, &content.properties, &content.body, frame_max);
        connection.out.ack(CHANNEL, deliver.delivery_tag, false);
        // A failed commit closes the channel.
        connection.out.arguments(CHANNEL, &tx::Commit);
    }
}

pub(super) async fn consume(mut client: Client, mode: Mode) -> Result<(), ClientError> {
    let mut connection = Connection::connect(&client.uri, &OPTIONS).await?;
    connection.call(CHANNEL, &basic::Qos { prefetch_count: PREFETCH, ..Default::default() }).await?;
    let is_second = matches!(mode, Mode::DeadLetters | Mode::SlowDeadLetters);
    let queue = if is_second { dead_letter_queue(client.name()) } else { client.name().to_owned() };
    let start = (mode == Mode::Stream).then(|| FieldTable::from([("x-stream-offset", Value::from("first"))]));
    let queue = ShortStr::truncated(&queue);
    let arguments = start.unwrap_or_default();
    connection.call(CHANNEL, &basic::Consume { queue, arguments, ..Default::default() }).await?;
    loop {
        let (deliver, Content { properties, body }) = next_delivery(&mut connection).await?;
        let delivery_tag = deliver.delivery_tag;
        if matches!(mode, Mode::Slow | Mode::SlowDeadLetters | Mode::Lagging) && !client.running.is_draining() {
            tokio::time::sleep(SLOW_PROCESSING).await;
            if mode != Mode::Lagging && client.random.random_ratio(1, MESSAGES_PER_CONNECTION) {
                return Err(connection.socket().failed("disconnected on purpose"));
            }
        }
        if mode == Mode::Lagging {
            await_lag(&client, &body).await;
        }
        if mode == Mode::Reject || mode == Mode::Unreliable && client.random.random_ratio(1, 3) {
            connection.out.arguments(CHANNEL, &basic::Reject { delivery_tag, requeue: false });
            continue;
        }
        let delivery = match stream_offset(&properties).filter(|_| mode == Mode::Stream) {
            Some(offset) => Delivery::At(offset),
            None if deliver.redelivered => Delivery::Redelivered,
            None => Delivery::First,
        };
        client.deliver(&body, delivery);
        connection.out.ack(CHANNEL, delivery_tag, false);
    }
}

/// Waits until [`MIN_LAG`] messages follow this one, or the faults have ended. On a busy machine, even a slow consumer would
/// keep up with the publisher.
async fn await_lag(client: &Client, body: &[u8]) {
    let Some(stamp) = Stamp::read(body) else { return };
    while !client.running.is_draining() && client.ledger().published().saturating_sub(stamp.sequence) <= MIN_LAG {
        tokio::time::sleep(SLOW_PROCESSING).await;
    }
}

pub(super) fn stream_offset(properties: &Bytes) -> Option<u64> {
    Properties::parse(properties).ok()?.headers()?.get("x-stream-offset")?.as_i64()?.try_into().ok()
}

pub(in crate::chaos) async fn next_delivery(
    connection: &mut Connection,
) -> Result<(basic::Deliver, Content), ClientError> {
    loop {
        match next_event(connection).await? {
            Event::Delivery(deliver, content) => return Ok((deliver, content)),
            Event::Method(Method::BasicCancel(_)) => return Err(connection.socket().failed("cancelled")),
            _ => {}
        }
    }
}
