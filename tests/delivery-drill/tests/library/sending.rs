//! The results of sends.

use std::collections::BTreeSet;

use warren_client::{Message, SendError, Topology};
use warren_tests::processes::{Cluster, Node};

use crate::support::{Received, broker, connect, eventually};

#[tokio::test]
async fn without_a_queue_a_message_is_unroutable() {
    let (_cluster, broker) = broker(&[]).await;
    let sent = broker.send(Message::to_queue("sending.nowhere")).await;
    assert!(matches!(sent, Err(SendError::Unroutable)), "{sent:?}");
}

#[tokio::test]
async fn one_id_can_be_in_flight_to_several_queues() {
    let (_cluster, broker) = broker(&["sending.twins"]).await;
    let twins = ["sending.twins", "sending.nowhere"].map(|queue| Message::to_queue(queue).id("twin"));
    let sent = broker.send_all(twins).await;
    assert!(matches!(sent[..], [Ok(()), Err(SendError::Unroutable)]), "{sent:?}");
}

#[tokio::test]
async fn a_missing_exchange_fails_only_its_own_message() {
    let (_cluster, broker) = broker(&["sending.around"]).await;
    let around = |number: u32| Message::to_queue("sending.around").json(&number).unwrap();
    let lost = Message::to("sending.missing", "key");
    let sent = broker.send_all([around(1), lost.clone(), around(2), lost, around(3)]).await;
    let not_allowed = |index: usize| matches!(sent[index], Err(SendError::NotAllowed(_)));
    assert!(sent[0].is_ok() && not_allowed(1) && sent[2].is_ok() && not_allowed(3) && sent[4].is_ok(), "{sent:?}");
    let mut received = Received::from(&broker, "sending.around");
    let mut missing = BTreeSet::from([1, 2, 3]);
    while !missing.is_empty() {
        missing.remove(&received.next().await.json::<u32>().unwrap());
    }
}

#[tokio::test]
async fn a_full_queue_refuses() {
    let (_cluster, broker) = broker(&[]).await;
    let full = Topology::new().queue("sending.full").argument("x-max-length", 1);
    broker.declare(&full.argument("x-overflow", "reject-publish")).await.unwrap();
    broker.send(Message::to_queue("sending.full")).await.unwrap();
    let sent = broker.send(Message::to_queue("sending.full")).await;
    assert!(matches!(sent, Err(SendError::Refused)), "{sent:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_loses_nothing() {
    const MESSAGES: u32 = 2000;
    let mut cluster = Cluster::start(3).kill_on_drop();
    let broker = connect(&cluster, &["sending.killed"]).await;
    let killed = std::sync::Arc::new(tokio::sync::Notify::new());
    let sending = {
        let broker = broker.clone();
        let killed = killed.clone();
        tokio::spawn(async move {
            for first in (0..MESSAGES).step_by(100) {
                // A fast broker would otherwise confirm everything before the kill.
                if first + 100 == MESSAGES {
                    killed.notified().await;
                }
                let messages = (first..first + 100).map(|n| Message::to_queue("sending.killed").json(&n).unwrap());
                for sent in broker.send_all(messages).await {
                    sent.unwrap();
                }
            }
        })
    };
    eventually("200 confirms", async || (broker.stats().confirmed >= 200).then_some(())).await;
    // Connections begin at the first node.
    cluster.kill(Node(1));
    killed.notify_one();
    sending.await.unwrap();
    cluster.restart(Node(1));
    assert!(broker.stats().connections > 1, "{:?}", broker.stats());
    let mut received = Received::from(&broker, "sending.killed");
    let mut missing: BTreeSet<u32> = (0..MESSAGES).collect();
    while !missing.is_empty() {
        missing.remove(&received.next().await.json().unwrap());
    }
}
