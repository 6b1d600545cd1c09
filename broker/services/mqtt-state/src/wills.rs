//! Publishes the wills of the sweeper's steps.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::warn;
use warren_broker::authorization::Principal;
use warren_broker::monitoring::incidents::IncidentKind;
use warren_broker::operations::{Access, Published};
use warren_catalog::Verb;
use warren_convert::mqtt::{Expiry, Publication};
use warren_membership::clock;
use warren_message::{Origin, RemoteQueue, Sender};
use warren_mqtt::topic;

use crate::error::StateError;
use crate::follower::Follower;
use crate::record::Record;
use crate::retaining::Source;
use crate::state::{DueWill, Step};

/// A refusal has no reason. One that takes this long comes from an unavailable queue, and not from a full one.
const SLOW_REFUSAL: Duration = Duration::from_secs(2);
/// How long a will is retried for an unavailable queue, in milliseconds. Other queues remember it for ten minutes.
const RETRY_PERIOD: u64 = 300_000;
/// The upper half of the ID of the session that all wills of a state stream originate from.
const WILLS: u128 = (u64::from_be_bytes(*b"mqttwill") as u128) << 64;

/// Publishes the steps' wills. Returns the records of the steps that are complete.
pub(crate) async fn publish(follower: &Follower, steps: Vec<Step>) -> Result<Vec<Record>, StateError> {
    let node = &follower.node;
    let mut records = Vec::new();
    let dropped = |client_id: &str, reason: &dyn std::fmt::Display| {
        node.counters.wills_dropped.fetch_add(1, Relaxed);
        warn!(vhost = follower.vhost, client_id, %reason, "an MQTT will was dropped");
    };
    let prepare = async |step: &Step| Some(authorize(follower, &step.client_id, step.will.as_ref()?).await);
    let prepared = join_all(steps.iter().map(prepare)).await;
    let mut publishing = Vec::new();
    for (step, prepared) in steps.into_iter().zip(prepared) {
        match (step.will, prepared) {
            (Some(will), Some(Ok(encoded))) => publishing.push((step.client_id, will, encoded, step.records)),
            (_, refused) => {
                refused.and_then(Result::err).inspect(|error| dropped(&step.client_id, error));
                records.extend(step.records);
            }
        }
    }
    if publishing.is_empty() {
        return Ok(records);
    }
    let lacks_room =
        |encoded| Publication::parse(encoded).is_some_and(|it| it.retain && follower.check_retained_size(&it).is_err());
    if publishing.iter().any(|(_, _, encoded, _)| lacks_room(encoded)) {
        // A deletion may be committed, but not applied yet.
        follower.sync().await?;
    }
    // As for any publish, a retained message is committed before it is routed.
    let mut retained = Vec::new();
    for (client_id, will, encoded, _) in &publishing {
        let publication = Publication::parse(encoded).filter(|publication| publication.retain);
        match publication.map(|publication| {
            follower.prepare_retained(client_id, Source::Will(will.epoch), will.connection, &publication)
        }) {
            Some(Ok(messages)) => retained.extend(messages),
            Some(Err(error)) => warn!(client_id = &**client_id, %error, "an MQTT will is published but not retained"),
            None => {}
        }
    }
    follower.append_messages(retained).await?;
    let publications = publishing.iter().map(|(_, will, encoded, _)| (encoded.clone(), sender(follower, will)));
    let started = Instant::now();
    let settings = node.clients.settings();
    let intercept = |index: usize, will: &mut warren_convert::mqtt::MqttPublish<'_>| {
        if settings.interceptors.has_incoming() {
            // A refusal would reach no client, so a will without room for the headers is published without them.
            let _ = settings.interceptors.apply(will, settings.reception(Some(&publishing[index].0)));
        }
    };
    let outcomes = warren_broker::delivery::mqtt::publish(
        &node.broker,
        &follower.vhost,
        &node.settings.exchange,
        publications.collect(),
        intercept,
    )
    .await;
    for ((client_id, will, _, own), outcome) in publishing.into_iter().zip(outcomes) {
        let is_recent = will.since.is_some_and(|since| clock::wall() < since.saturating_add(RETRY_PERIOD));
        match outcome {
            Published::Rejected if is_recent && started.elapsed() >= SLOW_REFUSAL => continue,
            Published::Rejected => dropped(&client_id, &"a subscriber's queue is full or unavailable"),
            Published::Confirmed | Published::Returned => _ = node.counters.wills_published.fetch_add(1, Relaxed),
        }
        records.extend(own);
    }
    Ok(records)
}

/// The identity by which queues drop a will that the next sweeper publishes again.
fn sender(follower: &Follower, will: &DueWill) -> Sender {
    let queue = RemoteQueue::session(WILLS | u128::from(follower.owner.lineage.0));
    Sender { origin: Some(Origin { queue, sequence: will.epoch + 1, floor: 1 }), ..Sender::default() }
}

/// Checks the user's current permissions, and returns the encoded will with its expiry counting from now.
async fn authorize(follower: &Follower, client_id: &str, due: &DueWill) -> Result<Bytes, StateError> {
    let broker = &follower.node.broker;
    let exchange = &follower.node.settings.exchange;
    let invalid = || {
        let text = format_args!("dropped the unreadable will of MQTT client '{client_id}'");
        broker.incidents().report(IncidentKind::SkippedData, follower.stream_id(), text);
        StateError::Invalid("the stored will is unreadable".to_owned())
    };
    let publication = Publication::parse(&due.will.publication).ok_or_else(invalid)?;
    if topic::is_reserved(publication.topic) {
        return Err(StateError::Invalid(format!("the topic '{}' is reserved", publication.topic)));
    }
    let stored = Principal::User(serde_json::from_slice(&due.will.identity).map_err(|_| invalid())?);
    let Principal::User(identity) = stored.for_link(&broker.catalog(), broker.backends()) else {
        return Err(invalid());
    };
    let mut access = Access::of(identity, &follower.vhost);
    access.set_client_id(client_id);
    let check = || {
        let catalog = broker.catalog();
        access.check_publish(&catalog, exchange)?;
        access.check_topic(&catalog, Verb::Write, exchange, &topic::to_key(publication.topic))
    };
    access.principal().resolve(check).await?;
    let expiry = publication.expiry.map(|expiry| Expiry { since: clock::wall(), ..expiry });
    Ok(Publication { expiry, ..publication }.encode())
}
