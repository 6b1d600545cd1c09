//! A client that does everything once, to see whether a node serves.

use std::time::{Duration, Instant};

use bytes::Bytes;
use warren_amqp::{Method, Payload, PropertiesBuilder, ShortStr, basic, confirm, queue};
use warren_amqp_client::{CHANNEL, Client as Connection, ClientError, Uri};

use super::amqp::{next_delivery, next_payload};
use super::flow::OPTIONS;

/// The name of the queue that exists before a fault, and the prefix of the queues that probes declare.
pub(in crate::chaos) const PROBE: &str = "probe";
/// The number of confirms per queue.
const SAMPLES: usize = 7;

/// Declares a queue, publishes to it and to [`PROBE`], and consumes from both. Returns the higher median confirm time, or
/// an error if that reaches `limit`.
pub(in crate::chaos) async fn median_confirm(uri: Uri, limit: Duration) -> Result<Duration, String> {
    match tokio::time::timeout(OPTIONS.timeout, work(&uri, limit)).await {
        Ok(Ok(median)) if median < limit => Ok(median),
        Ok(Ok(median)) => Err(format!("confirms take {} ms", median.as_millis())),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("not done within {} s", OPTIONS.timeout.as_secs())),
    }
}

async fn work(uri: &Uri, limit: Duration) -> Result<Duration, ClientError> {
    let mut connection = Connection::connect(uri, &OPTIONS).await?;
    connection.call(CHANNEL, &confirm::Select::default()).await?;
    let old = ShortStr::from_static(PROBE);
    let median = time_confirms(&mut connection, &old, limit).await?;
    if median >= limit {
        return Ok(median);
    }
    let new = ShortStr::truncated(&format!("{PROBE}-{:08x}", rand::random::<u32>()));
    connection.call(CHANNEL, &queue::Declare { queue: new.clone(), durable: true, ..Default::default() }).await?;
    let median = median.max(time_confirms(&mut connection, &new, limit).await?);
    for queue in [old, new.clone()] {
        // The message returns to its queue, so the other probes find one too.
        let mut consumer = Connection::connect(uri, &OPTIONS).await?;
        consumer.call(CHANNEL, &basic::Qos { prefetch_count: 1, ..Default::default() }).await?;
        consumer.call(CHANNEL, &basic::Consume { queue, ..Default::default() }).await?;
        next_delivery(&mut consumer).await?;
    }
    connection.call(CHANNEL, &queue::Delete { queue: new, ..Default::default() }).await?;
    Ok(median)
}

/// The median time to a confirm. It returns early once most samples have reached `limit`.
async fn time_confirms(
    connection: &mut Connection,
    queue: &ShortStr,
    limit: Duration,
) -> Result<Duration, ClientError> {
    let method = basic::Publish { routing_key: queue.clone(), ..Default::default() };
    let properties = PropertiesBuilder { delivery_mode: Some(2), ..Default::default() }.encode();
    // It does not fit into a small packet.
    let (body, mut times) = (Bytes::from_static(&[0; 2000]), Vec::new());
    while times.len() < SAMPLES && times.iter().filter(|time| **time >= limit).count() <= SAMPLES / 2 {
        let (sent, frame_max) = (Instant::now(), connection.frame_max());
        connection.out.publish(CHANNEL, &method, &properties, &body, frame_max);
        match next_payload(connection).await? {
            Payload::Method(Method::BasicAck(_)) => times.push(sent.elapsed()),
            _ => return Err(connection.unexpected("answer to a publish")),
        }
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}
