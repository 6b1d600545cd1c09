//! Exchanges as topics. The topic `amq.exchange.NAME` has one partition and no log: each record that is produced to it is
//! published to the exchange `NAME`, with its key as the routing key. No stream can have such a name.

use std::hash::Hasher;
use std::sync::Arc;

use fnv::FnvHasher;
use warren_broker::operations::Published;
use warren_broker::process::heavy;
use warren_client_layer::ChannelError;
use warren_client_layer::channel::Publish;
use warren_client_layer::request::{PublishError, RequestChannel};
use warren_fields::ShortStr;
use warren_kafka::batch::Batch;
use warren_kafka::{ErrorCode, Uuid};

use crate::PROTOCOL;
use crate::error::Failure;
use crate::session::Session;

const PREFIX: &str = "amq.exchange.";
/// Distinguishes the IDs of these topics from those of streams.
const ID_MARK: u64 = 1 << 63;

pub(crate) fn topic_name(exchange: &str) -> String {
    format!("{PREFIX}{exchange}")
}

/// Whether a topic's name refers to an exchange.
pub(crate) fn is_named(topic: &str) -> bool {
    topic.starts_with(PREFIX)
}

/// The topic ID of an exchange.
pub(crate) fn id(exchange: &str) -> u64 {
    let mut hasher = FnvHasher::default();
    hasher.write(exchange.as_bytes());
    hasher.finish() | ID_MARK
}

/// The name of the exchange that a topic's name or UUID refers to, if it exists.
pub(crate) fn find(session: &Session, topic: &str, uuid: Uuid) -> Option<String> {
    let vhost = &session.access.vhost;
    if let Some(name) = topic.strip_prefix(PREFIX) {
        return (name.is_empty() || session.broker().catalog().exchange(vhost, name).is_ok()).then(|| name.to_owned());
    }
    let wanted = session.id_of(uuid).filter(|id| id & ID_MARK != 0)?;
    let catalog = session.broker().catalog();
    let names = catalog.vhost(vhost).ok()?.exchanges.keys().map(String::as_str);
    names.chain([""]).find(|name| id(name) == wanted).map(str::to_owned)
}

fn publishes(exchange: &str, batch: &Batch) -> Result<Vec<Publish>, Failure> {
    let exchange = ShortStr::truncated(exchange);
    let records = batch.records()?;
    let mut publishes = Vec::new();
    for record in records.iter() {
        let record = record?;
        let routing_key = ShortStr::try_from(records.share(record.key.unwrap_or_default())).map_err(|_| {
            Failure::new(
                ErrorCode::INVALID_RECORD,
                "the key is a routing key, so it must be UTF-8 of at most 255 bytes",
            )
        })?;
        let (properties, body) = warren_convert::kafka::to_amqp(&records, &record);
        publishes.push(Publish { exchange: exchange.clone(), routing_key, properties, body, mandatory: false });
    }
    Ok(publishes)
}

/// Publishes the records of a valid batch, and waits until all of their queues have confirmed them.
pub(crate) async fn publish(session: &Session, exchange: &str, batch: &Batch) -> Result<(), Failure> {
    if batch.is_transactional() {
        return Err(Failure::new(ErrorCode::INVALID_RECORD, "an exchange cannot take part in a transaction"));
    }
    let convert = || publishes(exchange, batch);
    let publishes = if batch.is_large() { heavy::run(convert).await? } else { convert()? };
    let clients = Arc::clone(&session.server.clients);
    let access = session.access.clone();
    let timeout = clients.settings().queue_timeout;
    let mut channel = RequestChannel::open(clients, &PROTOCOL, session.info.name.clone(), access, timeout);
    match channel.publish_all(&publishes).await {
        Ok(Published::Confirmed | Published::Returned) => Ok(()),
        // A retriable error would repeat the batch to the other queues for as long as one queue is full.
        Ok(Published::Rejected) => Err(Failure::new(ErrorCode::POLICY_VIOLATION, "a queue has rejected a record")),
        Err(PublishError::Channel(ChannelError::Operation(error))) => Err(error.into()),
        Err(error) => Err(Failure::new(ErrorCode::REQUEST_TIMED_OUT, error)),
    }
}
