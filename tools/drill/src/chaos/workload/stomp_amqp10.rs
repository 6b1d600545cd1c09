//! The flows of STOMP and AMQP 1.0 clients, on the load generator's connections.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;

use serde_json::json;
use warren_amqp::ShortStr;
use warren_amqp_client::{ClientError, socket};
use warren_load::{ConsumerPlan, LoadError, Protocol, PublisherPlan, Received, STAMP_SIZE};

use super::flow::{Client, Flow, OPTIONS, Reader};
use crate::chaos::ledger::Delivery;

pub(super) fn stomp() -> Flow {
    let reader = Reader::live(|client| Box::pin(consume(client, Protocol::Stomp)));
    Flow::new("stomp", "stomp", |client| Box::pin(publish(client, Protocol::Stomp)), &[reader]).queue(&json!({}))
}

pub(super) fn amqp10() -> Flow {
    let reader = Reader::live(|client| Box::pin(consume(client, Protocol::Amqp10)));
    let flow = Flow::new("amqp10", "amqp", |client| Box::pin(publish(client, Protocol::Amqp10)), &[reader]);
    // The sender encodes the size of the body once.
    Flow { max_size: STAMP_SIZE, ..flow.queue(&json!({})) }
}

fn failed(client: &Client, error: LoadError) -> ClientError {
    ClientError::Io { uri: client.uri.clone().into(), error: io::Error::other(error) }
}

async fn publish(mut client: Client, protocol: Protocol) -> Result<(), ClientError> {
    let plan = PublisherPlan {
        id: 0,
        protocol,
        exchange: Default::default(),
        uris: vec![client.uri.clone()],
        reconnect: false,
        queue: ShortStr::truncated(client.name()),
        size: STAMP_SIZE,
        window: 1,
        persistent: true,
        messages: None,
        rate: None,
        timeout: OPTIONS.timeout,
    };
    let mut sender = plan.connect().await.map_err(|error| failed(&client, error))?;
    let mut number = 0;
    loop {
        let mut batch = client.next_batch().await.into_iter();
        let mut unanswered = BTreeMap::new();
        loop {
            while let Some((numbers, is_confirm)) = sender.next_answer()? {
                for sequence in numbers.filter_map(|number| unanswered.remove(&number)).filter(|_| is_confirm) {
                    client.ledger().confirm(sequence);
                }
            }
            while let Some(message) = sender.has_credit().then(|| batch.next()).flatten() {
                sender.send(message.sequence, message.body)?;
                number += 1;
                unanswered.insert(number, message.sequence);
            }
            if unanswered.is_empty() && batch.len() == 0 {
                break;
            }
            socket::turn(sender.connection(), pending()).await?;
        }
    }
}

async fn consume(client: Client, protocol: Protocol) -> Result<(), ClientError> {
    let plan = ConsumerPlan {
        protocol,
        uris: vec![client.uri.clone()],
        is_stream: false,
        reconnect: false,
        queue: ShortStr::truncated(client.name()),
        prefetch: 32,
        no_ack: false,
        single_acks: false,
        timeout: OPTIONS.timeout,
    };
    let mut receiver = plan.connect().await.map_err(|error| failed(&client, error))?;
    loop {
        while let Some(received) = receiver.next()? {
            let Received::Message { stamp, redelivered } = received else {
                return Err(receiver.connection().socket().failed("cancelled"));
            };
            let delivery = if redelivered { Delivery::Redelivered } else { Delivery::First };
            client.ledger().deliver_stamp(client.copy, stamp, delivery);
        }
        receiver.acknowledge();
        socket::turn(receiver.connection(), pending()).await?;
    }
}
