//! The flows of AMQP 0-9-1 clients.

use serde_json::{Value, json};

use super::amqp::{self, Mode, Target};
use super::flow::{Flow, Reader, Session};
use crate::chaos::ledger::{Guarantees, Order};

/// It has a queue with the same name as one in the default virtual host.
pub(in crate::chaos) const SECOND_VHOST: &str = "second";
/// Messages of this size in bytes are stored in segments.
const LARGE: usize = 256 << 10;
/// Longer than any run, and shorter than the large jumps of a clock.
pub(super) const HALF_A_DAY_MS: u64 = 43_200_000;

pub(super) const TO_QUEUE: Session = |client| Box::pin(amqp::publish(client, Target::Queue));
const TO_EXCHANGE: Session = |client| Box::pin(amqp::publish(client, Target::Exchange));
pub(super) const CONSUME: Session = |client| Box::pin(amqp::consume(client, Mode::Acknowledge));
const LIVE: Reader = Reader::live(CONSUME);

fn queue(name: &str, arguments: &Value) -> Flow {
    Flow::new(name, "amqp", TO_QUEUE, &[LIVE]).queue(arguments)
}

/// A flow through an exchange to a queue, both with the flow's name.
fn exchange(name: &str, kind: &str, arguments: &Value) -> Flow {
    let exchange = json!({"name": name, "type": kind, "durable": true, "auto_delete": false, "arguments": arguments});
    let binding = json!({"source": name, "destination": name, "destination_type": "queue", "routing_key": name});
    let flow = Flow { publisher: TO_EXCHANGE, guarantees: Guarantees::AT_LEAST_ONCE, ..queue(name, &json!({})) };
    flow.define("exchanges", exchange).define("bindings", binding)
}

pub(super) fn plain() -> Vec<Flow> {
    let recycle: Session = |client| Box::pin(amqp::recycle(client));
    vec![
        queue("plain", &json!({})),
        Flow { vhost: SECOND_VHOST, ..Flow::new("plain", "amqp", TO_QUEUE, &[LIVE]) }.queue(&json!({})),
        queue("quorum", &json!({"x-queue-type": "quorum", "x-delivery-limit": -1})),
        Flow::new("recycled", "amqp", recycle, &[Reader::late(CONSUME)]),
    ]
}

/// A flow whose binding changes with every batch.
pub(in crate::chaos) fn rebound() -> Flow {
    Flow { publisher: |client| Box::pin(amqp::rebind(client)), ..queue("rebound", &json!({})) }
}

pub(super) fn idle() -> Vec<Flow> {
    let idle = |name: &str, backlog, max_size| Flow {
        backlog,
        max_size,
        ..Flow::new(name, "amqp", TO_QUEUE, &[Reader::late(CONSUME)]).queue(&json!({}))
    };
    vec![
        idle("idle-1", Some(20), 1 << 10),
        idle("idle-2", Some(20), 1 << 10),
        idle("idle-3", Some(300), 8 << 10),
        idle("idle-large", Some(200), 4 * LARGE),
        idle("idle-growing", None, 64 << 10),
    ]
}

/// A backlog with more state than a queue always keeps in memory.
pub(in crate::chaos) fn spilled() -> Flow {
    let arguments = json!({"x-max-priority": 3, "x-message-deduplication": true, "x-cache-ttl": HALF_A_DAY_MS});
    Flow {
        guarantees: Guarantees { order: Order::Fifo, keys: 3, ..Guarantees::QUEUE },
        backlog: Some(10_000),
        max_size: 64,
        max_batch: 500,
        ..Flow::new("idle-spilled", "amqp", TO_QUEUE, &[Reader::late(CONSUME)]).queue(&arguments)
    }
}

pub(super) fn large() -> Flow {
    Flow { max_size: LARGE, ..queue("large", &json!({})) }
}

pub(super) fn features() -> Vec<Flow> {
    let keyed = |order, keys, flow| Flow { guarantees: Guarantees { order, keys, ..Guarantees::QUEUE }, ..flow };
    let dead = amqp::dead_letter_queue("rejected");
    let readers = vec![
        Reader::live(|client| Box::pin(amqp::consume(client, Mode::Reject))),
        Reader::live(|client| Box::pin(amqp::consume(client, Mode::DeadLetters))),
    ];
    let rejected = queue("rejected", &json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}))
        .define("queues", json!({"name": dead, "durable": true, "auto_delete": false, "arguments": {}}));
    vec![
        keyed(Order::Fifo, 3, queue("priorities", &json!({"x-max-priority": 3}))),
        keyed(Order::Strict, 16, queue("groups", &json!({"x-message-groups": true}))),
        keyed(Order::Strict, 16, queue("partitioned", &json!({"x-partitions": 2}))),
        exchange("delayed", "x-delayed-message", &json!({"x-delayed-type": "direct"})),
        Flow { readers, guarantees: Guarantees::AT_LEAST_ONCE, ..rejected },
    ]
}

pub(super) fn stream() -> Flow {
    let readers = vec![Reader::live(|client| Box::pin(amqp::consume(client, Mode::Stream)))];
    Flow { readers, max_size: 1 << 10, ..queue("stream-amqp", &json!({"x-queue-type": "stream"})) }
}

/// The flows from the first site to the second.
pub(in crate::chaos) fn between_sites() -> Vec<Flow> {
    let remote = Reader { site: 1, ..LIVE };
    let once = Guarantees { order: Order::Any, ..Guarantees::QUEUE };
    vec![
        Flow { readers: vec![remote], guarantees: Guarantees::AT_LEAST_ONCE, ..queue("shovelled", &json!({})) },
        Flow { readers: vec![LIVE, Reader { copy: 1, ..remote }], ..exchange("shared-exchange", "direct", &json!({})) },
        Flow { readers: vec![Reader::late(CONSUME), remote], guarantees: once, ..queue("shared-queue", &json!({})) },
    ]
}
