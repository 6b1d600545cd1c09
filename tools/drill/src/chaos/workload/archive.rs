//! The flows whose older messages exist only in the bucket.

use std::time::Duration;

use rand::Rng;
use serde_json::json;
use warren_amqp::{FieldTable, ShortStr, Value, basic};
use warren_amqp_client::{CHANNEL, Client as Connection, ClientError};

use super::amqp::{self, Mode, PREFETCH};
use super::flow::{Client, Flow, OPTIONS, Reader, Session};
use super::queues::{CONSUME, TO_QUEUE};
use crate::chaos::ledger::Delivery;

/// The end of their names, which a policy matches.
pub(in crate::chaos) const OFFLOADED: &str = "offloaded";
/// The number of messages that a stream's reader takes from one position.
const VISIT_MESSAGES: u64 = 50;
/// The reader's pause after those messages.
const VISIT_PAUSE: Duration = Duration::from_millis(400);
const READ_STREAM: Session = |client| Box::pin(amqp::consume(client, Mode::Stream));

pub(super) fn flows() -> Vec<Flow> {
    let flow = |kind: &str, readers: &[Reader]| Flow {
        max_size: 32 << 10,
        ..Flow::new(&format!("{kind}-{OFFLOADED}"), "amqp", TO_QUEUE, readers)
    };
    let stream = [Reader::live(|client| Box::pin(reread(client))), Reader { copy: 1, ..Reader::late(READ_STREAM) }];
    vec![
        Flow { backlog: Some(300), ..flow("idle", &[Reader::late(CONSUME)]) }.queue(&json!({})),
        flow("queue", &[Reader::live(|client| Box::pin(amqp::consume(client, Mode::Lagging)))]).queue(&json!({})),
        flow("stream", &stream).queue(&json!({"x-queue-type": "stream"})),
    ]
}

/// The flow that reads a restored copy of this flow's queue. `None` unless the ledger determines the queue's contents.
pub(in crate::chaos) fn restored(flow: &Flow) -> Option<Flow> {
    // The policies apply only to the default virtual host.
    if flow.vhost != "/" {
        return None;
    }
    if flow.listener != "amqp" || flow.guarantees.keys > 1 {
        return None;
    }
    let session = match flow.name.split('-').next()? {
        "idle" | "queue" | "plain" | "quorum" | "large" => CONSUME,
        "stream" => READ_STREAM,
        _ => return None,
    };
    Some(Flow { readers: vec![Reader::live(session)], backlog: None, ..flow.clone() })
}

/// Alternates between a stream's unread messages and random older ones.
async fn reread(mut client: Client) -> Result<(), ClientError> {
    loop {
        let unread = client.ledger().next_offset(client.copy);
        let is_draining = client.running.is_draining();
        let is_old = !is_draining && client.random.random_ratio(2, 3);
        let first = if is_old { client.random.random_range(0..=unread) } else { unread };
        let start = Value::from(i64::try_from(first).unwrap_or_default());
        let queue = ShortStr::truncated(client.name());
        let arguments = FieldTable::from([("x-stream-offset", start)]);
        let mut connection = Connection::connect(&client.uri, &OPTIONS).await?;
        connection.call(CHANNEL, &basic::Qos { prefetch_count: PREFETCH, ..Default::default() }).await?;
        connection.call(CHANNEL, &basic::Consume { queue, arguments, ..Default::default() }).await?;
        let end = if is_draining { u64::MAX } else { first + VISIT_MESSAGES };
        for expected in first..end {
            let (deliver, content) = amqp::next_delivery(&mut connection).await?;
            match amqp::stream_offset(&content.properties) {
                Some(offset) if offset == expected => client.deliver(&content.body, Delivery::At(offset)),
                offset => client.ledger().violate(format!("a reader expected offset {expected}, but got {offset:?}")),
            }
            connection.out.ack(CHANNEL, deliver.delivery_tag, false);
        }
        drop(connection);
        tokio::time::sleep(VISIT_PAUSE).await;
        client.choose_node();
    }
}
