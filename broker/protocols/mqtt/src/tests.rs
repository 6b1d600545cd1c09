//! Tests connections against the in-memory broker.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use warren_broker::auth::{Credentials, Proof};
use warren_config::MqttConfig;
use warren_fake_broker::{Node, Pipe};
use warren_mqtt::{
    Ack, Connect, MAX_PACKET_SIZE, Packet, PacketReader, Properties, Publish, QoS, Reason, Subscribe,
    SubscriptionOptions, Version,
};
use warren_mqtt_state::{MqttState, Settings, queues};

use crate::{MqttServer, Transport};

fn node() -> Node {
    Node::with_queues(|broker, clients| {
        let config = MqttConfig::default();
        let settings = Settings {
            exchange: config.exchange.clone(),
            max_retained_size: 1 << 20,
            max_sessions_size: 1 << 20,
            memory_bytes: 2 << 20,
        };
        let state = MqttState::new(broker.clone(), clients.clone(), settings);
        tokio::spawn(state.clone().run());
        let anonymous = Credentials { user: String::new(), proof: Proof::Certificate };
        MqttServer::handler(clients.registry(), config, anonymous, state, Transport::Tcp)
    })
}

fn publish(topic: &'static str) -> Packet {
    Packet::Publish(Publish {
        qos: QoS::AtLeastOnce,
        id: 7,
        topic: topic.into(),
        payload: "hello".into(),
        ..Publish::default()
    })
}

struct Client {
    pipe: Pipe,
    packets: PacketReader,
}

impl Client {
    async fn log_in(node: &Node, id: &str, password: &'static str, keep_alive: u16) -> (Self, Reason) {
        let mut client = Self { pipe: node.pipe(), packets: PacketReader::client(Version::V5, MAX_PACKET_SIZE) };
        let user = Some("guest".to_owned());
        let password = Some(password.into());
        client
            .send(Packet::Connect(Box::new(Connect { user, password, keep_alive, ..Connect::new(Version::V5, id) })))
            .await;
        let Some(Packet::ConnAck(answer)) = client.packet().await else { panic!("no CONNACK") };
        (client, answer.reason)
    }

    async fn open(node: &Node, id: &str, keep_alive: u16) -> Self {
        let (client, reason) = Self::log_in(node, id, "guest", keep_alive).await;
        assert_eq!(reason, Reason::SUCCESS);
        client
    }

    async fn send(&mut self, packet: Packet) {
        let mut bytes = BytesMut::new();
        packet.encode_within(Version::V5, MAX_PACKET_SIZE, &mut bytes);
        self.pipe.send(bytes).await;
    }

    async fn packet(&mut self) -> Option<Packet> {
        loop {
            let packet = self.packets.next_packet().unwrap();
            if packet.is_some() || !self.pipe.read(self.packets.buffer()).await {
                return packet;
            }
        }
    }

    async fn expect_disconnect(mut self, reason: Reason) {
        let packet = self.packet().await;
        assert!(matches!(&packet, Some(Packet::Disconnect(status)) if status.reason == reason), "{packet:?}");
        assert_eq!(self.packet().await, None);
        self.pipe.hang_up().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_password_is_refused() {
    let (mut client, reason) = Client::log_in(&node(), "c", "wrong", 0).await;
    assert_eq!((reason, client.packet().await), (Reason::BAD_USER_NAME_OR_PASSWORD, None));
}

#[tokio::test(start_paused = true)]
async fn a_publish_is_acknowledged_and_delivered_once_its_queue_confirms() {
    let node = node();
    let mut subscriber = Client::open(&node, "c", 0).await;
    let mut publisher = Client::open(&node, "p", 0).await;
    let filters = vec![("a/+".to_owned(), SubscriptionOptions { qos: QoS::AtLeastOnce, ..Default::default() })];
    subscriber.send(Packet::Subscribe(Subscribe { id: 1, filters, properties: Properties::default() })).await;
    assert!(matches!(subscriber.packet().await, Some(Packet::SubAck(_))));
    publisher.send(publish("b")).await;
    assert_eq!(publisher.packet().await, Some(Packet::PubAck(Ack::new(7, Reason::NO_MATCHING_SUBSCRIBERS))));

    node.broker.stall(true);
    publisher.send(publish("a/b")).await;
    publisher.pipe.expect_silence().await;
    node.broker.stall(false);
    assert_eq!(publisher.packet().await, Some(Packet::PubAck(Ack::new(7, Reason::SUCCESS))));
    let Some(Packet::Publish(delivery)) = subscriber.packet().await else { panic!("no delivery") };
    assert_eq!((delivery.topic_str(), &delivery.payload[..]), ("a/b", &b"hello"[..]));
    let queue = queues::session_queue("c");
    assert_eq!(node.broker.counts(&queue), (0, 1));
    subscriber.send(Packet::PubAck(Ack::new(delivery.id, Reason::SUCCESS))).await;
    node.broker.until("the message is settled", |broker| broker.counts(&queue) == (0, 0)).await;
}

#[tokio::test(start_paused = true)]
async fn a_second_connection_takes_over_the_client_id() {
    let node = node();
    let first = Client::open(&node, "c", 0).await;
    tokio::join!(first.expect_disconnect(Reason::SESSION_TAKEN_OVER), Client::open(&node, "c", 0));
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_is_disconnected_after_one_and_a_half_intervals() {
    let node = node();
    let mut client = Client::open(&node, "c", 2).await;
    client.pipe.expect_silence().await;
    client.send(Packet::PingReq).await;
    assert_eq!(client.packet().await, Some(Packet::PingResp));
    let start = Instant::now();
    client.expect_disconnect(Reason::KEEP_ALIVE_TIMEOUT).await;
    assert!((Duration::from_secs(3)..Duration::from_secs(4)).contains(&start.elapsed()), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_malformed_packet_closes_the_connection() {
    let node = node();
    let mut client = Client::open(&node, "c", 0).await;
    client.pipe.send(&[0, 0][..]).await;
    client.expect_disconnect(Reason::MALFORMED_PACKET).await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_notifies_its_clients() {
    let node = node();
    let client = Client::open(&node, "c", 0).await;
    node.stop.cancel();
    client.expect_disconnect(Reason::SERVER_SHUTTING_DOWN).await;
    assert_eq!(node.registry.connections(), 0);
}
