//! Tests connections against the in-memory broker. The codec has no client side, so the tests encode frames themselves.

use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::time::Instant;
use warren_client_layer::Advertisement;
use warren_fake_broker::{Node, Pipe};
use warren_stream::{Code, FrameReader, Key};

use crate::{LISTENER, Settings, StreamServer};

const RESPONSE: u16 = 0x8000;
const CORRELATION: &[u8] = &[0, 0, 0, 1];
/// An AMQP 1.0 message with the body `hello`.
const MESSAGE: &[u8] = b"\0\x53\x75\xa0\x05hello";

fn node() -> Node {
    let (product, version, anonymous) = Default::default();
    let mechanisms = vec!["PLAIN"];
    let settings = Settings {
        product,
        version,
        frame_max: 4096,
        heartbeat: 60,
        mechanisms,
        anonymous,
        advertised: Advertisement { listener: LISTENER, port: 1, ..Advertisement::default() },
    };
    Node::with_queues(|_, clients| StreamServer::handler(clients.registry(), settings))
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

struct Client {
    pipe: Pipe,
    frames: FrameReader,
}

impl Client {
    async fn log_in(node: &Node, password: &str, code: Code) -> Self {
        let mut client = Self { pipe: node.pipe(), frames: FrameReader::new(4096) };
        let response = sized(format!("\0guest\0{password}").as_bytes());
        client.request(Key::SaslAuthenticate, &[&string("PLAIN"), &response], code).await;
        client
    }

    async fn open(node: &Node, heartbeat: u32) -> Self {
        let mut client = Self::log_in(node, "guest", Code::Ok).await;
        client.expect(Key::Tune as u16).await;
        client.send(Key::Tune as u16, &[&[0; 4], &heartbeat.to_be_bytes()]).await;
        client.request(Key::Open, &[&string("/")], Code::Ok).await;
        client
    }

    async fn send(&mut self, key: u16, fields: &[&[u8]]) {
        self.pipe.send(&*sized(&[&key.to_be_bytes()[..], &[0, 1], &fields.concat()].concat())).await;
    }

    /// The key and the fields of the next frame.
    async fn frame(&mut self) -> Option<(u16, Bytes)> {
        loop {
            if let Some(mut frame) = self.frames.next_frame().unwrap() {
                return Some((frame.get_u16(), frame.split_off(2)));
            }
            self.pipe.read(self.frames.buffer()).await.then_some(())?;
        }
    }

    async fn expect(&mut self, key: u16) -> Bytes {
        let (found, fields) = self.frame().await.unwrap();
        assert_eq!(found, key, "{fields:?}");
        fields
    }

    async fn request(&mut self, key: Key, fields: &[&[u8]], code: Code) {
        self.send(key as u16, &[CORRELATION, &fields.concat()]).await;
        assert_eq!(self.expect(key as u16 | RESPONSE).await.split_off(4).get_u16(), code as u16);
    }

    /// Publishes with the publisher ID 3 and the publishing ID 9.
    async fn publish(&mut self) {
        self.send(Key::Publish as u16, &[&[3], &1u32.to_be_bytes(), &9u64.to_be_bytes(), &sized(MESSAGE)]).await;
    }

    async fn expect_end(mut self) {
        assert_eq!(self.frame().await, None);
        self.pipe.hang_up().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_password_is_refused() {
    Client::log_in(&node(), "wrong", Code::AuthenticationFailure).await.expect_end().await;
}

#[tokio::test(start_paused = true)]
async fn a_publish_waits_for_the_end_of_an_alarm_and_is_confirmed() {
    let node = node();
    let mut client = Client::open(&node, 0).await;
    client.request(Key::DeclarePublisher, &[&[3], &string(""), &string("none")], Code::StreamDoesNotExist).await;
    client.request(Key::DeclarePublisher, &[&[3], &string(""), &string("s")], Code::Ok).await;
    node.broker.alarm(Some("low on disk"));
    client.publish().await;
    client.pipe.expect_silence().await;
    node.broker.alarm(None);
    let mut confirm = client.expect(Key::PublishConfirm as u16).await;
    assert_eq!((confirm.get_u8(), confirm.get_u32(), confirm.get_u64()), (3, 1, 9));
}

#[tokio::test(start_paused = true)]
async fn a_chunk_is_delivered_only_against_credit() {
    let node = node();
    let mut client = Client::open(&node, 0).await;
    client.request(Key::DeclarePublisher, &[&[3], &string(""), &string("s")], Code::Ok).await;
    client.publish().await;
    client.expect(Key::PublishConfirm as u16).await;
    let from_first = 1u16.to_be_bytes();
    let no_credit = 0u16.to_be_bytes();
    client.request(Key::Subscribe, &[&[5], &string("s"), &from_first, &no_credit], Code::Ok).await;
    client.pipe.expect_silence().await;
    client.send(Key::Credit as u16, &[&[5], &1u16.to_be_bytes()]).await;
    let chunk = client.expect(Key::Deliver as u16).await;
    assert!(chunk[0] == 5 && chunk.ends_with(&sized(MESSAGE)), "{chunk:?}");
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_receives_heartbeats_and_is_dropped_after_two_intervals() {
    let node = node();
    let mut client = Client::open(&node, 2).await;
    let start = Instant::now();
    client.expect(Key::Heartbeat as u16).await;
    client.expect(Key::Heartbeat as u16).await;
    client.expect_end().await;
    assert!((Duration::from_secs(4)..Duration::from_secs(6)).contains(&start.elapsed()), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_malformed_frame_closes_the_connection_after_the_clients_response() {
    let node = node();
    let mut client = Client::open(&node, 0).await;
    client.send(999, &[]).await;
    assert_eq!(client.expect(Key::Close as u16).await.split_off(4).get_u16(), Code::UnknownFrame as u16);
    client.pipe.expect_silence().await;
    let start = Instant::now();
    client.send(Key::Close as u16 | RESPONSE, &[CORRELATION, &[0, 1]]).await;
    client.expect_end().await;
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_forced_close_waits_for_the_confirms_of_the_messages_that_were_read() {
    let node = node();
    let mut client = Client::open(&node, 0).await;
    client.request(Key::DeclarePublisher, &[&[3], &string(""), &string("s")], Code::Ok).await;
    node.broker.stall(true);
    client.publish().await;
    client.pipe.expect_silence().await;
    node.registry.close(|_, _| Some("maintenance".to_owned()));
    tokio::time::sleep(Duration::from_millis(10)).await;
    node.broker.stall(false);
    client.expect(Key::PublishConfirm as u16).await;
    client.expect_end().await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_closes_the_socket_without_a_frame_so_that_clients_reconnect() {
    let node = node();
    let client = Client::open(&node, 0).await;
    node.stop.cancel();
    client.expect_end().await;
    assert_eq!(node.registry.connections(), 0);
}
