//! Tests connections against the in-memory broker.

use std::time::Duration;

use tokio::time::Instant;
use warren_config::StompConfig;
use warren_fake_broker::{Node, Pipe};
use warren_stomp::{Command, Frame, FrameReader};

use crate::{StompServer, Transport};

fn node() -> Node {
    Node::with_queues(|_, clients| {
        StompServer::handler(clients.registry(), StompConfig::default(), "Warren/1".to_owned(), Transport::Tcp)
    })
}

struct Client {
    pipe: Pipe,
    frames: FrameReader,
}

impl Client {
    async fn log_in(node: &Node, password: &str, heartbeat: &str) -> Self {
        let mut client = Self { pipe: node.pipe(), frames: FrameReader::new(1024) };
        client
            .send(&format!("CONNECT\naccept-version:1.2\nlogin:guest\npasscode:{password}\nheart-beat:{heartbeat}\n\n"))
            .await;
        client
    }

    async fn open(node: &Node, heartbeat: &str) -> Self {
        let mut client = Self::log_in(node, "guest", heartbeat).await;
        client.expect(Command::Connected, "version", "1.2").await;
        client
    }

    async fn send(&mut self, frame: &str) {
        self.pipe.send(format!("{frame}\0").as_bytes()).await;
    }

    async fn frame(&mut self) -> Option<Frame> {
        loop {
            let frame = self.frames.next_frame().unwrap();
            if frame.is_some() || !self.pipe.read(self.frames.buffer()).await {
                return frame;
            }
        }
    }

    async fn expect(&mut self, command: Command, header: &str, value: &str) -> Frame {
        let frame = self.frame().await.unwrap();
        assert_eq!((frame.command, frame.header(header)), (command, Some(value.as_bytes())), "{frame:?}");
        frame
    }

    async fn expect_error_and_end(mut self, message: &str) {
        self.expect(Command::Error, "message", message).await;
        assert!(self.frame().await.is_none());
        self.pipe.hang_up().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_password_is_refused() {
    Client::log_in(&node(), "wrong", "0,0").await.expect_error_and_end("Bad CONNECT").await;
}

#[tokio::test(start_paused = true)]
async fn a_receipt_waits_for_the_confirm_and_arrives_while_an_alarm_pauses_reads() {
    let node = node();
    let mut client = Client::open(&node, "0,0").await;
    node.broker.stall(true);
    client.send("SEND\ndestination:/amq/queue/q\nreceipt:1\n\nhello").await;
    client.pipe.expect_silence().await;
    node.broker.alarm(Some("low on disk"));
    client.send("SEND\ndestination:/amq/queue/q\nreceipt:2\n\nblocked").await;
    node.broker.stall(false);
    client.expect(Command::Receipt, "receipt-id", "1").await;
    client.pipe.expect_silence().await;
    assert_eq!(node.broker.counts("q"), (1, 0));
    node.broker.alarm(None);
    client.expect(Command::Receipt, "receipt-id", "2").await;
}

#[tokio::test(start_paused = true)]
async fn an_unacknowledged_delivery_is_requeued_before_the_receipt_of_disconnect() {
    let node = node();
    let mut client = Client::open(&node, "0,0").await;
    client.send("SUBSCRIBE\ndestination:/amq/queue/q\nid:a\nack:client\n\n").await;
    client.send("SEND\ndestination:/amq/queue/q\n\nhello").await;
    assert_eq!(client.expect(Command::Message, "subscription", "a").await.body, "hello");
    assert_eq!(node.broker.counts("q"), (0, 1));
    client.send("DISCONNECT\nreceipt:bye\n\n").await;
    client.expect(Command::Receipt, "receipt-id", "bye").await;
    assert_eq!(node.broker.counts("q"), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn replies_and_deliveries_wait_for_the_confirms_of_earlier_frames() {
    let node = node();
    let mut client = Client::open(&node, "0,0").await;
    node.broker.stall(true);
    client.send("SEND\ndestination:/amq/queue/q\nreceipt:1\n\nhello").await;
    client.send("SEND\ndestination:/nowhere/q\nreceipt:2\n\n").await;
    client.send("SUBSCRIBE\ndestination:/amq/queue/q\nid:a\nreceipt:3\n\n").await;
    client.pipe.expect_silence().await;
    node.broker.stall(false);
    client.expect(Command::Receipt, "receipt-id", "1").await;
    client.expect(Command::Error, "receipt-id", "2").await;
    client.expect(Command::Receipt, "receipt-id", "3").await;
    client.expect(Command::Message, "subscription", "a").await;
}

#[tokio::test(start_paused = true)]
async fn a_fatal_error_follows_the_receipts_of_earlier_frames() {
    let node = node();
    let mut client = Client::open(&node, "0,0").await;
    node.broker.stall(true);
    client.send("SEND\ndestination:/amq/queue/q\nreceipt:1\n\n").await;
    client.send("SEND\ndestination:/exchange/missing\n\n").await;
    client.pipe.expect_silence().await;
    node.broker.stall(false);
    client.expect(Command::Receipt, "receipt-id", "1").await;
    client.expect_error_and_end("not_found").await;
}

#[tokio::test(start_paused = true)]
async fn a_subscription_with_invalid_arguments_declares_no_queue() {
    let node = node();
    for (headers, message) in [
        ("selector:a = = 1", "precondition_failed"),
        ("x-stream-offset:first", "precondition_failed"),
        ("x-queue-type:stream\nack:client", "precondition_failed"),
        ("x-queue-type:stream\nprefetch-count:1", "not_implemented"),
    ] {
        let mut client = Client::open(&node, "0,0").await;
        client.send(&format!("SUBSCRIBE\ndestination:/queue/new\nid:a\n{headers}\n\n")).await;
        client.expect_error_and_end(message).await;
        assert!(!node.broker.has_queue("new"), "{headers}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_receives_heartbeats_and_is_dropped_after_two_intervals() {
    let node = node();
    let mut client = Client::open(&node, "2500,1000").await;
    let start = Instant::now();
    let mut heartbeats = bytes::BytesMut::new();
    while client.pipe.read(&mut heartbeats).await {}
    assert!((Duration::from_secs(5)..Duration::from_secs(7)).contains(&start.elapsed()), "{:?}", start.elapsed());
    assert_eq!(heartbeats, "\n".repeat(start.elapsed().as_secs() as usize));
}

#[tokio::test(start_paused = true)]
async fn a_malformed_frame_closes_the_connection() {
    let node = node();
    let mut client = Client::open(&node, "0,0").await;
    client.send("SEND\nno colon\n\n").await;
    client.expect_error_and_end("Malformed frame").await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_notifies_its_clients() {
    let node = node();
    let client = Client::open(&node, "0,0").await;
    node.stop.cancel();
    client.expect_error_and_end("connection_forced").await;
    assert_eq!(node.registry.connections(), 0);
}
