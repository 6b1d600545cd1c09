//! A client that does everything once, to see whether a node serves.

use std::time::{Duration, Instant};

use bytes::Bytes;
use warren_amqp::{Method, PropertiesBuilder, ShortStr, basic, confirm, queue};
use warren_amqp_client::{CHANNEL, Client as Connection, ClientError, ConnectOptions, Event, Uri};

use super::amqp::{next_delivery, next_event};
use super::flow::OPTIONS;

/// The name of the queue that exists before a fault, and the prefix of the queues that probes declare.
pub(in crate::chaos) const PROBE: &str = "probe";
/// The number of confirms whose median counts.
const SAMPLES: usize = 7;

/// The result of a successful [`probe`].
pub(in crate::chaos) struct Probed {
    /// The higher of the two queues' median confirm times.
    pub(in crate::chaos) median: Duration,
    /// When both queues had confirmed and delivered.
    pub(in crate::chaos) done: Instant,
}

/// Publishes to [`PROBE`] and to a new queue until their median confirm times are below `limit`, and consumes from both.
/// `timeout` defaults to that of one request. Any request may use all of it: on starved nodes, one declaration can take longer than
/// the default.
pub(in crate::chaos) async fn probe(uri: Uri, limit: Duration, timeout: Option<Duration>) -> Result<Probed, String> {
    let timeout = timeout.unwrap_or(OPTIONS.timeout);
    let options = ConnectOptions { timeout, ..OPTIONS };
    let mut stage = "connect".to_owned();
    let result = tokio::time::timeout(timeout, work(&uri, &options, limit, &mut stage)).await;
    match result {
        Ok(Ok(probed)) => Ok(probed),
        Ok(Err(error)) => Err(format!("{stage}: {error}")),
        Err(_) => Err(format!("{stage}: not done within {} s", timeout.as_secs())),
    }
}

async fn work(uri: &Uri, options: &ConnectOptions, limit: Duration, stage: &mut String) -> Result<Probed, ClientError> {
    let mut connection = Connection::connect(uri, options).await?;
    connection.call(CHANNEL, &confirm::Select::default()).await?;
    let new = format!("{PROBE}-{:08x}", rand::random::<u32>());
    let mut median = Duration::ZERO;
    for name in [PROBE, &new] {
        let queue = ShortStr::truncated(name);
        *stage = format!("declare {name}");
        connection.call(CHANNEL, &queue::Declare { queue: queue.clone(), durable: true, ..Default::default() }).await?;
        *stage = format!("get fast confirms from {name}");
        median = median.max(await_fast_confirms(&mut connection, &queue, limit).await?);
        // The message returns to its queue, so the other probes find one too.
        *stage = format!("consume from {name}");
        let mut consumer = Connection::connect(uri, options).await?;
        consumer.call(CHANNEL, &basic::Qos { prefetch_count: 1, ..Default::default() }).await?;
        consumer.call(CHANNEL, &basic::Consume { queue, ..Default::default() }).await?;
        next_delivery(&mut consumer).await?;
    }
    let done = Instant::now();
    *stage = format!("delete {new}");
    connection.call(CHANNEL, &queue::Delete { queue: ShortStr::truncated(&new), ..Default::default() }).await?;
    Ok(Probed { median, done })
}

/// Publishes until [`SAMPLES`] confirms, of which the first is fast, have a median below `limit`, and returns that.
async fn await_fast_confirms(
    connection: &mut Connection,
    queue: &ShortStr,
    limit: Duration,
) -> Result<Duration, ClientError> {
    let method = basic::Publish { routing_key: queue.clone(), ..Default::default() };
    let properties = PropertiesBuilder { delivery_mode: Some(2), ..Default::default() }.encode();
    // It does not fit into a small packet.
    let body = Bytes::from_static(&[0; 2000]);
    let mut times = Vec::new();
    loop {
        let sent = Instant::now();
        let frame_max = connection.frame_max();
        connection.out.publish(CHANNEL, &method, &properties, &body, frame_max);
        let Event::Method(Method::BasicAck(_)) = next_event(connection).await? else {
            return Err(connection.unexpected("answer to a publish"));
        };
        let time = sent.elapsed();
        if times.is_empty() && time >= limit {
            continue;
        }
        times.push(time);
        if times.len() == SAMPLES {
            times.sort_unstable();
            let median = times[SAMPLES / 2];
            if median < limit {
                return Ok(median);
            }
            times.clear();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_single_request_may_take_the_whole_timeout() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap();
        let uri: Uri = format!("amqp://{address}").parse().unwrap();
        let timeout = 9 * OPTIONS.timeout;
        let begin = tokio::time::Instant::now();
        assert!(probe(uri, Duration::MAX, Some(timeout)).await.is_err());
        assert!(begin.elapsed() >= timeout, "the probe gave up after {:?}", begin.elapsed());
    }
}
