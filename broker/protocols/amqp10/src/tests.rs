//! Tests connections against the in-memory broker.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use warren_amqp10::messaging::{DeliveryState, Source, Target};
use warren_amqp10::transport::{Attach, Begin, Flow, Open, Role};
use warren_amqp10::{
    AMQP_HEADER, Body, Composite, Fields, FrameReader, FrameWriter, Outgoing, SASL_HEADER, condition, sasl,
};
use warren_client_layer::report::Tuning;
use warren_fake_broker::{Node, Pipe};

use crate::{Amqp10Server, Settings};

/// A message with the body `hello`.
const MESSAGE: &[u8] = b"\0\x53\x75\xa0\x05hello";

fn node(heartbeat: u16) -> Node {
    let settings = Settings {
        product: "Warren".to_owned(),
        tuning: Tuning { channel_max: 8, frame_max: 4096, heartbeat },
        mechanisms: vec!["PLAIN"],
        anonymous: ("guest".to_owned(), "guest".into()),
        default_vhost: "/".to_owned(),
    };
    Node::with_queues(|_, clients| Amqp10Server::websocket_handler(clients.registry(), settings))
}

struct Client {
    pipe: Pipe,
    frames: FrameReader,
    out: FrameWriter,
}

impl Client {
    async fn log_in(node: &Node, password: &str) -> (Self, u8) {
        let mut client = Self { pipe: node.pipe(), frames: FrameReader::new(4096), out: FrameWriter::default() };
        client.exchange_header(SASL_HEADER).await;
        assert!(matches!(client.body().await, Some(Body::SaslMechanisms(_))));
        let initial_response = Some(format!("\0guest\0{password}").into());
        client.out.sasl(&sasl::Init { mechanism: "PLAIN".into(), initial_response, hostname: None });
        let Some(Body::SaslOutcome(outcome)) = client.body().await else { panic!("no outcome") };
        (client, outcome.code)
    }

    /// Opens a connection with a session on channel 0.
    async fn open(node: &Node, idle_time_out: Option<u32>) -> Self {
        let (mut client, _) = Self::log_in(node, "guest").await;
        client.exchange_header(AMQP_HEADER).await;
        assert!(matches!(client.call(&Open { idle_time_out, ..Open::default() }).await, Some(Body::Open(_))));
        let begin = Begin { incoming_window: 100, outgoing_window: 100, ..Begin::default() };
        assert!(matches!(client.call(&begin).await, Some(Body::Begin(_))));
        client
    }

    async fn exchange_header(&mut self, header: [u8; 8]) {
        self.pipe.send(&header[..]).await;
        self.pipe.read(self.frames.buffer()).await;
        assert_eq!(self.frames.protocol_header(), Some(header));
    }

    /// Sends the output, and waits for the next frame.
    async fn body(&mut self) -> Option<Body> {
        self.pipe.send(&mut self.out).await;
        loop {
            let frame = self.frames.next_frame().unwrap();
            if frame.is_some() || !self.pipe.read(self.frames.buffer()).await {
                return frame.map(|frame| frame.body);
            }
        }
    }

    async fn call(&mut self, performative: &impl Composite) -> Option<Body> {
        self.out.frame(0, performative);
        self.body().await
    }

    /// Attaches a sender, and publishes one unsettled message.
    async fn publish(&mut self, queue: &str) {
        let target = Some(Target { address: Some(format!("/queues/{queue}")), ..Target::default() }.into());
        let attach = Attach { target, initial_delivery_count: Some(0), ..Attach::default() };
        assert!(matches!(self.call(&attach).await, Some(Body::Attach(_))));
        assert!(matches!(self.body().await, Some(Body::Flow(flow)) if flow.link_credit > Some(0)));
        let delivery = Outgoing { channel: 0, handle: 0, delivery_id: 0, settled: false };
        self.out.transfer(delivery, &mut &[][..], &mut Bytes::from_static(MESSAGE));
        // The link's credit is adjusted to the size of its first message.
        assert!(matches!(self.body().await, Some(Body::Flow(flow)) if flow.delivery_count == Some(1)));
    }

    async fn expect_accepted(&mut self) {
        let body = self.body().await;
        assert!(matches!(&body, Some(Body::Disposition(it)) if it.state == Some(DeliveryState::Accepted)), "{body:?}");
    }

    /// Returns the number of heartbeats before `close`.
    async fn expect_close(mut self, condition: &str) -> usize {
        let mut heartbeats = 0;
        let close = loop {
            match self.body().await {
                Some(Body::Heartbeat) => heartbeats += 1,
                Some(Body::Close(close)) => break close,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(close.error.unwrap().condition.0, condition);
        assert!(self.body().await.is_none());
        self.pipe.hang_up().await;
        heartbeats
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_password_is_refused() {
    let (mut client, code) = Client::log_in(&node(0), "wrong").await;
    assert_eq!(code, sasl::AUTH);
    assert!(client.body().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_transfer_is_accepted_once_its_queue_confirms() {
    let node = node(0);
    let mut client = Client::open(&node, None).await;
    node.broker.stall(true);
    client.publish("q").await;
    client.pipe.expect_silence().await;
    node.broker.stall(false);
    client.expect_accepted().await;
    assert_eq!(node.broker.counts("q"), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_message_is_delivered_only_against_credit() {
    let node = node(0);
    let mut receiver = Client::open(&node, None).await;
    let mut sender = Client::open(&node, None).await;
    let source = Some(Source { address: Some("/queues/s".to_owned()), ..Source::default() });
    let attached = receiver.call(&Attach { role: Role::Receiver, source, ..Attach::default() }).await;
    assert!(matches!(&attached, Some(Body::Attach(attach)) if attach.source.is_some()), "{attached:?}");
    sender.publish("s").await;
    sender.expect_accepted().await;
    receiver.pipe.expect_silence().await;
    let body =
        receiver.call(&Flow { incoming_window: 100, handle: Some(0), link_credit: Some(1), ..Flow::default() }).await;
    assert!(matches!(&body, Some(Body::Transfer(_, payload)) if payload.ends_with(MESSAGE)), "{body:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_command_delays_later_ones_for_a_limited_time() {
    let node = node(0);
    let mut client = Client::open(&node, None).await;
    let target = Some(Target { address: Some("/management".to_owned()), ..Target::default() }.into());
    client.call(&Attach { target, properties: Fields::default().with("paired", &true), ..Attach::default() }).await;
    assert!(matches!(client.body().await, Some(Body::Flow(_))));
    node.broker.stall(true);
    let mut delete = Bytes::from_static(b"\0\x53\x73\xc0\x16\x04\x40\x40\xa1\x09/queues/q\xa1\x06DELETE");
    client.out.transfer(Outgoing { channel: 0, handle: 0, delivery_id: 0, settled: true }, &mut &[][..], &mut delete);
    let start = Instant::now();
    let attached = client.call(&Attach { handle: 1, ..Attach::default() }).await;
    assert!(matches!(&attached, Some(Body::Attach(attach)) if attach.handle == 1), "{attached:?}");
    assert_eq!(start.elapsed().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_receives_heartbeats_and_is_closed_after_the_idle_timeout() {
    let node = node(2);
    let client = Client::open(&node, Some(1200)).await;
    let start = Instant::now();
    let heartbeats = client.expect_close(condition::RESOURCE_LIMIT_EXCEEDED).await;
    assert!((Duration::from_secs(4)..Duration::from_secs(6)).contains(&start.elapsed()), "{:?}", start.elapsed());
    assert_eq!(heartbeats as u128, start.elapsed().as_millis() / 600, "one per half of the client's timeout");
}

#[tokio::test(start_paused = true)]
async fn a_malformed_frame_closes_the_connection() {
    let node = node(0);
    let mut client = Client::open(&node, None).await;
    client.pipe.send(&[0; 8][..]).await;
    client.expect_close(condition::FRAMING_ERROR).await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_notifies_its_clients() {
    let node = node(0);
    let client = Client::open(&node, None).await;
    node.stop.cancel();
    client.expect_close(condition::CONNECTION_FORCED).await;
    assert_eq!(node.registry.connections(), 0);
}
