//! The flows through queues whose rules could remove messages. Each rule either keeps them or passes them to a second
//! queue, so every confirmed message must still arrive.

use std::time::Duration;

use serde::de::IgnoredAny;
use serde_json::{Value, json};
use warren_amqp_client::ClientError;

use super::amqp::{self, Mode, dead_letter_queue};
use super::flow::{Client, Flow, OPTIONS, Reader};
use super::queues::{CONSUME, HALF_A_DAY_MS, TO_QUEUE};
use crate::chaos::ledger::Guarantees;

const REDRIVE_INTERVAL: Duration = Duration::from_millis(500);

const SLOW: Reader = Reader::live(|client| Box::pin(amqp::consume(client, Mode::Slow)));
const DEAD_LETTERS: Reader = Reader::live(|client| Box::pin(amqp::consume(client, Mode::DeadLetters)));

fn queue(name: &str, readers: &[Reader], arguments: &Value) -> Flow {
    Flow { max_size: 1 << 10, ..Flow::new(name, "amqp", TO_QUEUE, readers).queue(arguments) }
}

/// A flow whose queue dead-letters to a second one.
fn with_second_queue(name: &str, readers: &[Reader], mut arguments: Value, second_arguments: &Value) -> Flow {
    let second = dead_letter_queue(name);
    arguments["x-dead-letter-exchange"] = "".into();
    arguments["x-dead-letter-routing-key"] = second.as_str().into();
    let second = json!({"name": second, "durable": true, "auto_delete": false, "arguments": second_arguments});
    Flow { guarantees: Guarantees::AT_LEAST_ONCE, ..queue(name, readers, &arguments).define("queues", second) }
}

pub(super) fn flows() -> Vec<Flow> {
    let rejecting = |length: u32| json!({"x-max-length": length, "x-overflow": "reject-publish"});
    let deduplicating = json!({"x-message-deduplication": true, "x-cache-ttl": HALF_A_DAY_MS});
    let redriving = [
        Reader::live(|client| Box::pin(amqp::consume(client, Mode::Unreliable))),
        Reader::live(|client| Box::pin(redrive(client))),
    ];
    let forwarding = [
        Reader::live(|client| Box::pin(amqp::forward(client))),
        Reader::live(|client| Box::pin(amqp::consume(client, Mode::SlowDeadLetters))),
    ];
    vec![
        queue("full", &[SLOW], &rejecting(10)),
        with_second_queue("overflowing", &[SLOW, DEAD_LETTERS], json!({"x-max-length": 5}), &json!({})),
        with_second_queue("expiring", &[DEAD_LETTERS], json!({"x-message-ttl": 300}), &json!({})),
        with_second_queue("redriven", &redriving, deduplicating, &json!({})),
        // The second queue is often full, which fails the worker's commit.
        with_second_queue("transacted", &forwarding, rejecting(50), &rejecting(3)),
        Flow {
            backlog: Some(50),
            ..queue("idle-ttl", &[Reader::late(CONSUME)], &json!({"x-message-ttl": HALF_A_DAY_MS}))
        },
    ]
}

/// Keeps moving the flow's dead letters back to its queue, through random nodes.
async fn redrive(mut client: Client) -> Result<(), ClientError> {
    let path = format!("/api/queues/%2F/{}/redrive", dead_letter_queue(client.name()));
    loop {
        tokio::time::sleep(REDRIVE_INTERVAL).await;
        let Some(node) = client.endpoints.any("amqp", client.site, &mut client.random) else { continue };
        let api = warren_http_client::Client::with_timeout(node.api, OPTIONS.timeout);
        let path = path.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || api.post::<IgnoredAny>(&path, &json!({}))).await {
            *client.running.last_error.lock() = Some(error.to_string());
        }
    }
}
